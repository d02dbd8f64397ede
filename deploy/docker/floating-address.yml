# Gives each region of docker-compose.yml an address that moves between its nodes: 10.83.0.10 (eu), 10.83.0.20 (us)
# and 10.83.0.30 (ap). It needs Compose 2.24 or later.
#
#   docker compose -f docker-compose.yml -f deploy/docker/floating-address.yml up -d
#
# Each node joins the network namespace of its keepalived container, as in a Kubernetes pod. The other way round,
# keepalived would be left in a disconnected namespace whenever the node restarts. A node that is left in one exits.

x-node: &node
  # Gives keepalived time to move the address before the node stops answering.
  environment: {TIDINGS_NODE__SHUTDOWN_DELAY: 5s}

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
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}

services:
  eu-1:
    <<: *node
    network_mode: service:eu-1-keepalived
    hostname: !reset null
    networks: !reset {}
    ports: !reset []
  eu-1-keepalived:
    <<: *keepalived
    environment: {IPV4: "${CLUSTER_NET:-10.83}.0.10", ADMIN_PORT: 7070}
    networks: {default: {aliases: [eu-1], ipv4_address: "${CLUSTER_NET:-10.83}.0.11"}}
    ports:
      - ${EU_TRACKER_PORT:-6969}:6969/udp
      - ${EU_TRACKER_PORT:-6969}:6969/tcp
      - 127.0.0.1:${EU_CONSOLE_PORT:-7070}:7070
    # Builds the image for all keepalived services.
    build: {context: ., target: keepalived, args: [RUST_IMAGE, DEBIAN_IMAGE]}

  eu-2: {<<: *node, network_mode: "service:eu-2-keepalived", hostname: !reset null}
  eu-2-keepalived:
    <<: *keepalived
    environment: {IPV4: "${CLUSTER_NET:-10.83}.0.10", ADMIN_PORT: 7070}
    networks: {default: {aliases: [eu-2]}}

  us-1: {<<: *node, network_mode: "service:us-1-keepalived", hostname: !reset null, networks: !reset {}, ports: !reset []}
  us-1-keepalived:
    <<: *keepalived
    environment: {IPV4: "${CLUSTER_NET:-10.83}.0.20", ADMIN_PORT: 7170}
    networks: {default: {aliases: [us-1], ipv4_address: "${CLUSTER_NET:-10.83}.0.21"}}
    ports:
      - ${US_TRACKER_PORT:-6970}:6969/udp
      - ${US_TRACKER_PORT:-6970}:6969/tcp
      - 127.0.0.1:${US_CONSOLE_PORT:-7170}:7170

  us-2: {<<: *node, network_mode: "service:us-2-keepalived", hostname: !reset null}
  us-2-keepalived:
    <<: *keepalived
    environment: {IPV4: "${CLUSTER_NET:-10.83}.0.20", ADMIN_PORT: 7170}
    networks: {default: {aliases: [us-2]}}

  ap-1: {<<: *node, network_mode: "service:ap-1-keepalived", hostname: !reset null, networks: !reset {}, ports: !reset []}
  ap-1-keepalived:
    <<: *keepalived
    environment: {IPV4: "${CLUSTER_NET:-10.83}.0.30", ADMIN_PORT: 7270}
    networks: {default: {aliases: [ap-1], ipv4_address: "${CLUSTER_NET:-10.83}.0.31"}}
    ports:
      - ${AP_TRACKER_PORT:-6971}:6969/udp
      - ${AP_TRACKER_PORT:-6971}:6969/tcp
      - 127.0.0.1:${AP_CONSOLE_PORT:-7270}:7270

  ap-2: {<<: *node, network_mode: "service:ap-2-keepalived", hostname: !reset null}
  ap-2-keepalived:
    <<: *keepalived
    environment: {IPV4: "${CLUSTER_NET:-10.83}.0.30", ADMIN_PORT: 7270}
    networks: {default: {aliases: [ap-2]}}
