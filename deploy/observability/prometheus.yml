# Prometheus configuration for deploy/docker/monitoring.yml. See docs/guide/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 30s

rule_files: [tidings.rules.yml]

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["alertmanager:9093"]

scrape_configs:
  # The rules expect these job names.
  - job_name: tidings
    static_configs:
      - targets: ["eu-1:7070", "eu-2:7070", "us-1:7170", "us-2:7170", "ap-1:7270", "ap-2:7270"]

  # Each scrape runs a probe. For another prober, copy this job under a new job_name and use relabel_configs to set
  # `job` to tidings-probe and `prober` to its name.
  - job_name: tidings-probe
    scrape_interval: 30s
    scrape_timeout: 20s
    metrics_path: /probe
    params:
      module: [udp_announce]
    static_configs:
      - targets:
          ["udp://eu-1:6969", "udp://eu-2:6969", "udp://us-1:6969", "udp://us-2:6969", "udp://ap-1:6969", "udp://ap-2:6969"]
    relabel_configs:
      - source_labels: [__address__]
        target_label: __param_target
      - source_labels: [__param_target]
        target_label: instance
      - target_label: __address__
        replacement: prober:7080

  # The edge dashboard and its alerts need the next two jobs. Their targets depend on the deployment, so list them
  # in these files.
  - job_name: tidings-edge
    file_sd_configs:
      - files: [targets/edge-agents.yml]

  - job_name: tidings-probe-names
    scrape_interval: 30s
    scrape_timeout: 20s
    metrics_path: /probe
    file_sd_configs:
      - files: [targets/public-names.yml]
    relabel_configs:
      - source_labels: [__address__]
        target_label: __param_target
      - source_labels: [__param_target]
        target_label: instance
      - target_label: __address__
        replacement: prober:7080
      - target_label: job
        replacement: tidings-probe
