# Adds a prober, Prometheus, Alertmanager, Grafana and Jaeger to docker-compose.yml. All but the prober are pulled.
#
#   docker compose -f docker-compose.yml -f deploy/docker/monitoring.yml up -d

x-service: &service
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}

services:
  eu-1: &node
    environment: {TIDINGS_TELEMETRY__OTLP_ENDPOINT: "http://jaeger:4317"}
  eu-2: *node
  us-1: *node
  us-2: *node
  ap-1: *node
  ap-2: *node

  # Probes the nodes as a client on every Prometheus scrape.
  prober:
    <<: *service
    image: ${CLUSTER_IMAGE:-tidings-trial}
    pull_policy: never
    command: probe --listen 0.0.0.0:7080 --vantage compose
    healthcheck: {disable: true}

  prometheus:
    <<: *service
    image: prom/prometheus:v2.53.1
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.retention.time=31d, --enable-feature=exemplar-storage]
    volumes:
      - ./deploy/observability/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/observability/tidings.rules.yml:/etc/prometheus/tidings.rules.yml:ro
      - ./deploy/observability/targets:/etc/prometheus/targets:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]

  alertmanager:
    <<: *service
    image: prom/alertmanager:v0.27.0
    command: [--config.file=/etc/alertmanager.yml, --storage.path=/alertmanager]
    volumes: ["./deploy/observability/alertmanager.yml:/etc/alertmanager.yml:ro"]
    ports: ["127.0.0.1:9093:9093"]

  grafana:
    <<: *service
    image: grafana/grafana:11.1.0
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true"}
    volumes:
      - ./deploy/observability/grafana/datasource.yml:/etc/grafana/provisioning/datasources/tidings.yml:ro
      - ./deploy/observability/grafana/dashboards.yml:/etc/grafana/provisioning/dashboards/tidings.yml:ro
      - ./deploy/observability/dashboards:/var/lib/grafana/dashboards:ro
    ports: ["127.0.0.1:3000:3000"]

  jaeger:
    <<: *service
    image: jaegertracing/all-in-one:1.75.0
    # By default, it keeps every trace in memory, which grows by about 1 GiB a day.
    environment: {MEMORY_MAX_TRACES: "20000"}
    ports: ["127.0.0.1:16686:16686"]

volumes:
  prometheus:
