# Six nodes in three regions, on one machine. See docs/guide/containers.md.
#
#   docker compose up          builds the images and starts the cluster, with simulated clients
#   deploy/docker/up           the same, where no image can be pulled
#   docker compose up -d eu-3  adds a seventh node
#
# The console is at http://localhost:7011/console/. This cluster is for trials: its binary is not optimised, and every
# announce is traced. deploy/compose has the file for production.
#
# Each region has a network for its clients and announces. Cluster traffic uses only the backbone.
# The announce addresses 10.83.1.10 (eu), 10.83.2.20 (us) and 10.83.3.30 (ap) float between the nodes of their region.
# Settings come from cluster-configs/, with container-specific overrides below.
#
# `--profile observability` adds a prober, and Prometheus, Alertmanager, Grafana and Jaeger from upstream images.
# `--profile events` adds an Apache Kafka broker for announce events.
#
# Variables, from the environment or .env:
#   CLUSTER_IMAGE        image name, and prefix of the keepalived image's name
#   CLUSTER_PROFILE      Cargo profile of the image: dev, release or dist
#   CLUSTER_FEATURES     Cargo features of the image; use kafka with the events profile
#   CLUSTER_NAME         prefix of container and network names
#   CLUSTER_NET          first two octets of all addresses
#   CLUSTER_PORTS        leading digits of the published announce ports
#   CLUSTER_ADMIN_PORTS  leading digits of the consoles' ports on localhost
#   CLUSTER_OTLP         trace collector; use http://jaeger:4317 with the observability profile
#   CLUSTER_EVENTS       set it to true with the events profile

x-settings: &settings
  TIDINGS_ANNOUNCE__UDP_LISTEN: '["0.0.0.0:6969"]'
  TIDINGS_ANNOUNCE__HTTP_LISTEN: '["0.0.0.0:6969"]'
  TIDINGS_ANNOUNCE__WEBTORRENT: "true"
  TIDINGS_NODE__DATA_DIR: /data
  # Gives keepalived time to move the floating address before the node stops answering.
  TIDINGS_NODE__SHUTDOWN_DELAY: 5s
  TIDINGS_CLUSTER__KEYS_DIR: /keys
  # Unoptimised nodes that share a few cores often take longer than the default, and would find each other slow.
  TIDINGS_CLUSTER__HEDGE_DELAY: 100ms
  TIDINGS_ADMIN__LISTEN: 0.0.0.0:7070
  # The backbone is reachable only from the host and the monitoring containers. Connections to the ports on localhost
  # come from the gateway of the region's network.
  TIDINGS_ADMIN__TRUSTED_READERS: '["${CLUSTER_NET:-10.83}.0.0/24", "${CLUSTER_NET:-10.83}.1.1", "${CLUSTER_NET:-10.83}.2.1", "${CLUSTER_NET:-10.83}.3.1"]'
  TIDINGS_TELEMETRY__SAMPLE_RATIO: "1.0"
  TIDINGS_TELEMETRY__TRUSTED_PROBES: '["127.0.0.1", "${CLUSTER_NET:-10.83}.0.0/16"]'
  TIDINGS_TELEMETRY__OTLP_ENDPOINT: ${CLUSTER_OTLP:-off}
  TIDINGS_EVENTS__ENABLED: ${CLUSTER_EVENTS:-false}
  TIDINGS_EVENTS__FORM: recovery
  TIDINGS_EVENTS__KAFKA_BROKERS: '["kafka:9092"]'
  TIDINGS_CLUSTER__SEEDS: '["${CLUSTER_NET:-10.83}.0.11:7071", "${CLUSTER_NET:-10.83}.0.21:7071", "${CLUSTER_NET:-10.83}.0.31:7071"]'

# The `keys` service builds this image.
x-image: &image
  image: ${CLUSTER_IMAGE:-tidings-trial}
  pull_policy: never

x-node: &node
  <<: *image
  command: [serve, --config, /etc/tidings/tidings.toml]
  depends_on:
    keys:
      condition: service_completed_successfully
  restart: unless-stopped
  # Covers node.shutdown_delay, cluster.leave_timeout, draining HTTP requests and the final snapshot.
  stop_grace_period: 60s
  healthcheck:
    test: [CMD, /usr/bin/tidings, probe, --target, "udp://127.0.0.1:6969", --health, --quiet]
    interval: 5s
    timeout: 5s
    retries: 3
    start_period: 30s
  mem_limit: 512m
  cpus: 1.0
  pids_limit: 128
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

# Each node joins the network namespace of its keepalived container, as in a Kubernetes pod. The other way round,
# keepalived would be left in a disconnected namespace whenever the node restarts. A node that is left in one exits.
x-keepalived: &keepalived
  image: ${CLUSTER_IMAGE:-tidings-trial}-keepalived
  pull_policy: never
  entrypoint: [/bin/sh, /entrypoint]
  volumes:
    - ./deploy/docker/keepalived-entrypoint:/entrypoint:ro
    - ./cluster-configs/keepalived.conf:/etc/keepalived.conf:ro
  restart: unless-stopped
  read_only: true
  tmpfs: [/run, /tmp]
  cap_drop: [ALL]
  # The last three are for running the health checks as an unprivileged user.
  cap_add: [NET_ADMIN, NET_RAW, SETUID, SETGID, KILL]
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

x-observer: &observer
  profiles: [observability]
  restart: unless-stopped
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

services:
  # Creates missing node keys and exits. Only this container mounts the CA key and the keys of all nodes.
  # Each node has its own key volume, because Compose v1 cannot mount a subdirectory of a volume.
  keys:
    <<: *image
    build:
      context: .
      args:
        PROFILE: ${CLUSTER_PROFILE:-dev}
        FEATURES: ${CLUSTER_FEATURES:-}
        RUST_IMAGE: ${RUST_IMAGE:-rust:1.95-bookworm}
        DEBIAN_IMAGE: ${DEBIAN_IMAGE:-debian:bookworm-slim}
    container_name: ${CLUSTER_NAME:-tidings}-keys
    command: [cluster, keys, init, --if-missing, /all-keys, --node, eu-1, eu-2, eu-3, us-1, us-2, ap-1, ap-2]
    network_mode: none
    healthcheck: {disable: true}
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # A new volume inherits the owner of its mount point in the image.
    volumes:
      - keys:/all-keys
      - eu-1-keys:/all-keys/eu-1
      - eu-2-keys:/all-keys/eu-2
      - eu-3-keys:/all-keys/eu-3
      - us-1-keys:/all-keys/us-1
      - us-2-keys:/all-keys/us-2
      - ap-1-keys:/all-keys/ap-1
      - ap-2-keys:/all-keys/ap-2

  eu-1:
    <<: *node
    container_name: ${CLUSTER_NAME:-tidings}-eu-1
    network_mode: service:eu-1-keepalived
    environment:
      <<: *settings
      TIDINGS_CLUSTER__GOSSIP_LISTEN: ${CLUSTER_NET:-10.83}.0.11:7071
      TIDINGS_CLUSTER__RPC_LISTEN: ${CLUSTER_NET:-10.83}.0.11:7072
    volumes: ["./cluster-configs/eu-1.toml:/etc/tidings/tidings.toml:ro", "eu-1-keys:/keys:ro", "eu-1:/data"]

  eu-1-keepalived:
    <<: *keepalived
    # Builds the image for all keepalived services.
    build:
      context: .
      target: keepalived
      args:
        RUST_IMAGE: ${RUST_IMAGE:-rust:1.95-bookworm}
        DEBIAN_IMAGE: ${DEBIAN_IMAGE:-debian:bookworm-slim}
    container_name: ${CLUSTER_NAME:-tidings}-eu-1-keepalived
    hostname: eu-1
    environment: {IPV4: "${CLUSTER_NET:-10.83}.1.10", ADMIN: "127.0.0.1:7070"}
    ports: ["${CLUSTER_PORTS:-69}11:6969/udp", "${CLUSTER_PORTS:-69}11:6969/tcp", "127.0.0.1:${CLUSTER_ADMIN_PORTS:-70}11:7070"]
    networks:
      eu: {ipv4_address: "${CLUSTER_NET:-10.83}.1.11", aliases: [eu-1]}
      backbone: {ipv4_address: "${CLUSTER_NET:-10.83}.0.11", aliases: [eu-1]}

  eu-2:
    <<: *node
    container_name: ${CLUSTER_NAME:-tidings}-eu-2
    network_mode: service:eu-2-keepalived
    environment:
      <<: *settings
      TIDINGS_CLUSTER__GOSSIP_LISTEN: ${CLUSTER_NET:-10.83}.0.12:7071
      TIDINGS_CLUSTER__RPC_LISTEN: ${CLUSTER_NET:-10.83}.0.12:7072
    volumes: ["./cluster-configs/eu-2.toml:/etc/tidings/tidings.toml:ro", "eu-2-keys:/keys:ro", "eu-2:/data"]

  eu-2-keepalived:
    <<: *keepalived
    container_name: ${CLUSTER_NAME:-tidings}-eu-2-keepalived
    hostname: eu-2
    environment: {IPV4: "${CLUSTER_NET:-10.83}.1.10", ADMIN: "127.0.0.1:7070"}
    ports: ["${CLUSTER_PORTS:-69}12:6969/udp", "${CLUSTER_PORTS:-69}12:6969/tcp", "127.0.0.1:${CLUSTER_ADMIN_PORTS:-70}12:7070"]
    networks:
      eu: {ipv4_address: "${CLUSTER_NET:-10.83}.1.12", aliases: [eu-2]}
      backbone: {ipv4_address: "${CLUSTER_NET:-10.83}.0.12", aliases: [eu-2]}

  us-1:
    <<: *node
    container_name: ${CLUSTER_NAME:-tidings}-us-1
    network_mode: service:us-1-keepalived
    environment:
      <<: *settings
      TIDINGS_CLUSTER__GOSSIP_LISTEN: ${CLUSTER_NET:-10.83}.0.21:7071
      TIDINGS_CLUSTER__RPC_LISTEN: ${CLUSTER_NET:-10.83}.0.21:7072
    volumes: ["./cluster-configs/us-1.toml:/etc/tidings/tidings.toml:ro", "us-1-keys:/keys:ro", "us-1:/data"]

  us-1-keepalived:
    <<: *keepalived
    container_name: ${CLUSTER_NAME:-tidings}-us-1-keepalived
    hostname: us-1
    environment: {IPV4: "${CLUSTER_NET:-10.83}.2.20", ADMIN: "127.0.0.1:7070"}
    ports: ["${CLUSTER_PORTS:-69}21:6969/udp", "${CLUSTER_PORTS:-69}21:6969/tcp", "127.0.0.1:${CLUSTER_ADMIN_PORTS:-70}21:7070"]
    networks:
      us: {ipv4_address: "${CLUSTER_NET:-10.83}.2.21", aliases: [us-1]}
      backbone: {ipv4_address: "${CLUSTER_NET:-10.83}.0.21", aliases: [us-1]}

  us-2:
    <<: *node
    container_name: ${CLUSTER_NAME:-tidings}-us-2
    network_mode: service:us-2-keepalived
    environment:
      <<: *settings
      TIDINGS_CLUSTER__GOSSIP_LISTEN: ${CLUSTER_NET:-10.83}.0.22:7071
      TIDINGS_CLUSTER__RPC_LISTEN: ${CLUSTER_NET:-10.83}.0.22:7072
    volumes: ["./cluster-configs/us-2.toml:/etc/tidings/tidings.toml:ro", "us-2-keys:/keys:ro", "us-2:/data"]

  us-2-keepalived:
    <<: *keepalived
    container_name: ${CLUSTER_NAME:-tidings}-us-2-keepalived
    hostname: us-2
    environment: {IPV4: "${CLUSTER_NET:-10.83}.2.20", ADMIN: "127.0.0.1:7070"}
    ports: ["${CLUSTER_PORTS:-69}22:6969/udp", "${CLUSTER_PORTS:-69}22:6969/tcp", "127.0.0.1:${CLUSTER_ADMIN_PORTS:-70}22:7070"]
    networks:
      us: {ipv4_address: "${CLUSTER_NET:-10.83}.2.22", aliases: [us-2]}
      backbone: {ipv4_address: "${CLUSTER_NET:-10.83}.0.22", aliases: [us-2]}

  ap-1:
    <<: *node
    container_name: ${CLUSTER_NAME:-tidings}-ap-1
    network_mode: service:ap-1-keepalived
    environment:
      <<: *settings
      TIDINGS_CLUSTER__GOSSIP_LISTEN: ${CLUSTER_NET:-10.83}.0.31:7071
      TIDINGS_CLUSTER__RPC_LISTEN: ${CLUSTER_NET:-10.83}.0.31:7072
    volumes: ["./cluster-configs/ap-1.toml:/etc/tidings/tidings.toml:ro", "ap-1-keys:/keys:ro", "ap-1:/data"]

  ap-1-keepalived:
    <<: *keepalived
    container_name: ${CLUSTER_NAME:-tidings}-ap-1-keepalived
    hostname: ap-1
    environment: {IPV4: "${CLUSTER_NET:-10.83}.3.30", ADMIN: "127.0.0.1:7070"}
    ports: ["${CLUSTER_PORTS:-69}31:6969/udp", "${CLUSTER_PORTS:-69}31:6969/tcp", "127.0.0.1:${CLUSTER_ADMIN_PORTS:-70}31:7070"]
    networks:
      ap: {ipv4_address: "${CLUSTER_NET:-10.83}.3.31", aliases: [ap-1]}
      backbone: {ipv4_address: "${CLUSTER_NET:-10.83}.0.31", aliases: [ap-1]}

  ap-2:
    <<: *node
    container_name: ${CLUSTER_NAME:-tidings}-ap-2
    network_mode: service:ap-2-keepalived
    environment:
      <<: *settings
      TIDINGS_CLUSTER__GOSSIP_LISTEN: ${CLUSTER_NET:-10.83}.0.32:7071
      TIDINGS_CLUSTER__RPC_LISTEN: ${CLUSTER_NET:-10.83}.0.32:7072
    volumes: ["./cluster-configs/ap-2.toml:/etc/tidings/tidings.toml:ro", "ap-2-keys:/keys:ro", "ap-2:/data"]

  ap-2-keepalived:
    <<: *keepalived
    container_name: ${CLUSTER_NAME:-tidings}-ap-2-keepalived
    hostname: ap-2
    environment: {IPV4: "${CLUSTER_NET:-10.83}.3.30", ADMIN: "127.0.0.1:7070"}
    ports: ["${CLUSTER_PORTS:-69}32:6969/udp", "${CLUSTER_PORTS:-69}32:6969/tcp", "127.0.0.1:${CLUSTER_ADMIN_PORTS:-70}32:7070"]
    networks:
      ap: {ipv4_address: "${CLUSTER_NET:-10.83}.3.32", aliases: [ap-2]}
      backbone: {ipv4_address: "${CLUSTER_NET:-10.83}.0.32", aliases: [ap-2]}

  # A seventh node, which starts only when it is named. Copy both services to add more.
  eu-3:
    <<: *node
    profiles: [spare]
    container_name: ${CLUSTER_NAME:-tidings}-eu-3
    network_mode: service:eu-3-keepalived
    environment:
      <<: *settings
      TIDINGS_NODE__ID: eu-3
      TIDINGS_CLUSTER__GOSSIP_LISTEN: ${CLUSTER_NET:-10.83}.0.13:7071
      TIDINGS_CLUSTER__RPC_LISTEN: ${CLUSTER_NET:-10.83}.0.13:7072
    volumes: ["./cluster-configs/eu-2.toml:/etc/tidings/tidings.toml:ro", "eu-3-keys:/keys:ro", "eu-3:/data"]

  eu-3-keepalived:
    <<: *keepalived
    profiles: [spare]
    container_name: ${CLUSTER_NAME:-tidings}-eu-3-keepalived
    hostname: eu-3
    environment: {IPV4: "${CLUSTER_NET:-10.83}.1.10", ADMIN: "127.0.0.1:7070"}
    ports: ["${CLUSTER_PORTS:-69}13:6969/udp", "${CLUSTER_PORTS:-69}13:6969/tcp", "127.0.0.1:${CLUSTER_ADMIN_PORTS:-70}13:7070"]
    networks:
      eu: {ipv4_address: "${CLUSTER_NET:-10.83}.1.13", aliases: [eu-3]}
      backbone: {ipv4_address: "${CLUSTER_NET:-10.83}.0.13", aliases: [eu-3]}

  # Simulated clients: 15 requests per second to the floating addresses.
  clients:
    <<: *image
    container_name: ${CLUSTER_NAME:-tidings}-clients
    command: >-
      load --quiet --mode open --rate 15 --duration 24h --swarms 50 --peers 1500 --sources 3 --failover
      --target udp://${CLUSTER_NET:-10.83}.1.10:6969 --target udp://${CLUSTER_NET:-10.83}.2.20:6969
      --target udp://${CLUSTER_NET:-10.83}.3.30:6969
    depends_on:
      eu-1: {condition: service_healthy}
      us-1: {condition: service_healthy}
      ap-1: {condition: service_healthy}
    restart: unless-stopped
    # Prints the clients' report.
    stop_signal: SIGINT
    healthcheck:
      test: [CMD, /usr/bin/tidings, probe, --target, "udp://${CLUSTER_NET:-10.83}.1.10:6969", --health, --quiet]
      interval: 5s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    networks: [eu, us, ap]

  # Probes the nodes as a client on every Prometheus scrape.
  prober:
    <<: [*image, *observer]
    container_name: ${CLUSTER_NAME:-tidings}-prober
    command: [probe, --listen, "0.0.0.0:7080", --vantage, backbone]
    healthcheck: {disable: true}
    networks: [backbone]

  prometheus:
    <<: *observer
    image: prom/prometheus:v2.53.1
    container_name: ${CLUSTER_NAME:-tidings}-prometheus
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.retention.time=31d, --enable-feature=exemplar-storage]
    volumes:
      - ./deploy/observability/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/observability/tidings.rules.yml:/etc/prometheus/tidings.rules.yml:ro
      - ./deploy/observability/targets:/etc/prometheus/targets:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]
    networks: [backbone, observability]

  alertmanager:
    <<: *observer
    image: prom/alertmanager:v0.27.0
    container_name: ${CLUSTER_NAME:-tidings}-alertmanager
    command: [--config.file=/etc/alertmanager.yml, --storage.path=/alertmanager]
    volumes: ["./deploy/observability/alertmanager.yml:/etc/alertmanager.yml:ro"]
    ports: ["127.0.0.1:9093:9093"]
    networks: [observability]

  grafana:
    <<: *observer
    image: grafana/grafana:11.1.0
    container_name: ${CLUSTER_NAME:-tidings}-grafana
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true"}
    volumes:
      - ./deploy/observability/grafana/datasource.yml:/etc/grafana/provisioning/datasources/tidings.yml:ro
      - ./deploy/observability/grafana/dashboards.yml:/etc/grafana/provisioning/dashboards/tidings.yml:ro
      - ./deploy/observability/dashboards:/var/lib/grafana/dashboards:ro
    ports: ["127.0.0.1:3000:3000"]
    networks: [observability]

  jaeger:
    <<: *observer
    image: jaegertracing/all-in-one:1.57
    container_name: ${CLUSTER_NAME:-tidings}-jaeger
    ports: ["127.0.0.1:16686:16686"]
    networks: [backbone, observability]

  # One node that is both broker and controller.
  kafka:
    <<: *observer
    profiles: [events]
    image: apache/kafka:3.9.1
    container_name: ${CLUSTER_NAME:-tidings}-kafka
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      KAFKA_LOG_RETENTION_HOURS: 2
      # Retention deletes only closed segments.
      KAFKA_LOG_ROLL_MS: 600000
    volumes: ["kafka:/var/lib/kafka/data"]
    networks:
      backbone: {ipv4_address: "${CLUSTER_NET:-10.83}.0.92"}

  # Creates the topic and exits.
  kafka-topic:
    <<: *observer
    profiles: [events]
    image: apache/kafka:3.9.1
    container_name: ${CLUSTER_NAME:-tidings}-kafka-topic
    command: /opt/kafka/bin/kafka-topics.sh --bootstrap-server kafka:9092 --create --if-not-exists --topic tidings-announces --partitions 6
    depends_on: [kafka]
    restart: on-failure
    networks:
      backbone: {ipv4_address: "${CLUSTER_NET:-10.83}.0.93"}

networks:
  # Carries the published web interfaces of the monitoring tools.
  observability:
    name: ${CLUSTER_NAME:-tidings}-observability
  # Internal, so that Docker forwards published ports to the region networks instead.
  backbone:
    name: ${CLUSTER_NAME:-tidings}-backbone
    internal: true
    # Leaves the name eth0, which keepalived uses, to the region network.
    driver_opts: {com.docker.network.container_iface_prefix: backbone}
    ipam:
      config:
        - subnet: ${CLUSTER_NET:-10.83}.0.0/24
  # Clients are assigned addresses from the upper half of each subnet.
  eu:
    name: ${CLUSTER_NAME:-tidings}-eu
    ipam:
      config:
        - subnet: ${CLUSTER_NET:-10.83}.1.0/24
          ip_range: ${CLUSTER_NET:-10.83}.1.128/25
          gateway: ${CLUSTER_NET:-10.83}.1.1
  us:
    name: ${CLUSTER_NAME:-tidings}-us
    ipam:
      config:
        - subnet: ${CLUSTER_NET:-10.83}.2.0/24
          ip_range: ${CLUSTER_NET:-10.83}.2.128/25
          gateway: ${CLUSTER_NET:-10.83}.2.1
  ap:
    name: ${CLUSTER_NAME:-tidings}-ap
    ipam:
      config:
        - subnet: ${CLUSTER_NET:-10.83}.3.0/24
          ip_range: ${CLUSTER_NET:-10.83}.3.128/25
          gateway: ${CLUSTER_NET:-10.83}.3.1

volumes:
  kafka:
  prometheus:
  keys:
  eu-1-keys:
  eu-2-keys:
  eu-3-keys:
  us-1-keys:
  us-2-keys:
  ap-1-keys:
  ap-2-keys:
  eu-1:
  eu-2:
  eu-3:
  us-1:
  us-2:
  ap-1:
  ap-2:
