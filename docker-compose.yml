# Six nodes in three regions on one machine, with simulated clients. See docs/guide/demo.md.
#
#   docker compose up --wait    builds the image and starts the cluster
#   deploy/docker/up --wait     the same, where no image can be pulled
#
# Each region's first node is published, so that any node or region can be killed. The consoles are only on localhost.
#
#         announces, over UDP and HTTP    console
#   eu-1  6969                            7070
#   us-1  6970                            7170
#   ap-1  6971                            7270
#
# To add a node, copy a service without ports and add its name to the command of `keys`.
# Renew the certificates at least once a year, with `docker compose run --rm keys cluster keys renew /keys`.
# If remote UDP clients raise `shared_address` after the cluster is recreated, run `conntrack -D -p udp`.
#
# This cluster is for trials: its binary is not optimised, and all nodes can read each other's keys.
# deploy/compose runs one node per host, for production.

x-container: &container
  image: ${CLUSTER_IMAGE:-tidings-trial}
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}

# The host reaches the nodes through the network's gateway, so it can read the consoles and use `tidings trace announce`.
x-settings: &settings
  TIDINGS_ADMIN__TRUSTED_READERS: '["127.0.0.1", "${CLUSTER_NET:-10.83}.0.0/24"]'
  TIDINGS_TELEMETRY__TRUSTED_PROBES: '["127.0.0.1", "${CLUSTER_NET:-10.83}.0.0/24"]'

x-node: &node
  <<: *container
  volumes:
    - ./cluster-configs/compose.toml:/etc/tidings/tidings.toml:ro
    - keys:/keys:ro
    - data:/var/lib/tidings
  depends_on:
    keys: {condition: service_completed_successfully}
  restart: unless-stopped
  # Covers cluster.leave_timeout, draining HTTP requests and the final snapshot.
  stop_grace_period: 60s

# A node's `hostname` still resolves after `docker network disconnect` and `connect`, which the service's name does not.
# Its admin port is that of its region's console, so that the links of `tidings status` open on the host.
services:
  # Creates the keys that are missing, and exits. It also builds the image.
  keys:
    <<: *container
    build:
      context: .
      args: [PROFILE=dev, FEATURES=, RUST_IMAGE, DEBIAN_IMAGE]
    command: cluster keys init /keys --if-missing --node eu-1 eu-2 us-1 us-2 ap-1 ap-2
    volumes: ["keys:/keys"]
    healthcheck: {disable: true}

  eu-1:
    <<: *node
    hostname: eu-1
    environment:
      <<: *settings
      TIDINGS_NODE__ID: eu-1
      TIDINGS_NODE__REGION: eu
      TIDINGS_NODE__DATA_DIR: /var/lib/tidings/eu-1
      TIDINGS_ADMIN__LISTEN: 0.0.0.0:7070
      TIDINGS_CLUSTER__ADVERTISE_HOST: eu-1
      TIDINGS_CLUSTER__KEYS_DIR: /keys/eu-1
    networks: {default: {ipv4_address: "${CLUSTER_NET:-10.83}.0.11"}}
    ports:
      - ${EU_TRACKER_PORT:-6969}:6969/udp
      - ${EU_TRACKER_PORT:-6969}:6969/tcp
      - 127.0.0.1:${EU_CONSOLE_PORT:-7070}:7070

  eu-2:
    <<: *node
    hostname: eu-2
    environment:
      <<: *settings
      TIDINGS_NODE__ID: eu-2
      TIDINGS_NODE__REGION: eu
      TIDINGS_NODE__DATA_DIR: /var/lib/tidings/eu-2
      TIDINGS_ADMIN__LISTEN: 0.0.0.0:7070
      TIDINGS_CLUSTER__ADVERTISE_HOST: eu-2
      TIDINGS_CLUSTER__KEYS_DIR: /keys/eu-2

  us-1:
    <<: *node
    hostname: us-1
    environment:
      <<: *settings
      TIDINGS_NODE__ID: us-1
      TIDINGS_NODE__REGION: us
      TIDINGS_NODE__DATA_DIR: /var/lib/tidings/us-1
      TIDINGS_ADMIN__LISTEN: 0.0.0.0:7170
      TIDINGS_CLUSTER__ADVERTISE_HOST: us-1
      TIDINGS_CLUSTER__KEYS_DIR: /keys/us-1
    networks: {default: {ipv4_address: "${CLUSTER_NET:-10.83}.0.21"}}
    ports:
      - ${US_TRACKER_PORT:-6970}:6969/udp
      - ${US_TRACKER_PORT:-6970}:6969/tcp
      - 127.0.0.1:${US_CONSOLE_PORT:-7170}:7170

  us-2:
    <<: *node
    hostname: us-2
    environment:
      <<: *settings
      TIDINGS_NODE__ID: us-2
      TIDINGS_NODE__REGION: us
      TIDINGS_NODE__DATA_DIR: /var/lib/tidings/us-2
      TIDINGS_ADMIN__LISTEN: 0.0.0.0:7170
      TIDINGS_CLUSTER__ADVERTISE_HOST: us-2
      TIDINGS_CLUSTER__KEYS_DIR: /keys/us-2

  ap-1:
    <<: *node
    hostname: ap-1
    environment:
      <<: *settings
      TIDINGS_NODE__ID: ap-1
      TIDINGS_NODE__REGION: ap
      TIDINGS_NODE__DATA_DIR: /var/lib/tidings/ap-1
      TIDINGS_ADMIN__LISTEN: 0.0.0.0:7270
      TIDINGS_CLUSTER__ADVERTISE_HOST: ap-1
      TIDINGS_CLUSTER__KEYS_DIR: /keys/ap-1
    networks: {default: {ipv4_address: "${CLUSTER_NET:-10.83}.0.31"}}
    ports:
      - ${AP_TRACKER_PORT:-6971}:6969/udp
      - ${AP_TRACKER_PORT:-6971}:6969/tcp
      - 127.0.0.1:${AP_CONSOLE_PORT:-7270}:7270

  ap-2:
    <<: *node
    hostname: ap-2
    environment:
      <<: *settings
      TIDINGS_NODE__ID: ap-2
      TIDINGS_NODE__REGION: ap
      TIDINGS_NODE__DATA_DIR: /var/lib/tidings/ap-2
      TIDINGS_ADMIN__LISTEN: 0.0.0.0:7270
      TIDINGS_CLUSTER__ADVERTISE_HOST: ap-2
      TIDINGS_CLUSTER__KEYS_DIR: /keys/ap-2

  # These announce to the published nodes by address, because Docker gives a dead node's name no address and may change
  # it at the next start. Without --failover, a restarted node gets its clients back. They all share one address, so only
  # the uniform distribution keeps each swarm below the limit of peers per host.
  clients:
    <<: *container
    command: >-
      load --quiet --mode open --rate 15 --duration 24h --swarms 50 --peers 1500 --sources 3 --distribution uniform
      --target udp://${CLUSTER_NET:-10.83}.0.11:6969
      --target udp://${CLUSTER_NET:-10.83}.0.21:6969
      --target udp://${CLUSTER_NET:-10.83}.0.31:6969
    depends_on: [eu-1, us-1, ap-1]
    restart: unless-stopped
    stop_signal: SIGINT
    # `up --wait` needs a check, and the image's is for nodes.
    healthcheck: {test: [CMD, tidings, --version]}

# CLUSTER_NET replaces the first two octets.
networks:
  default:
    ipam:
      config:
        # Containers without a fixed address get one from the upper half.
        - subnet: ${CLUSTER_NET:-10.83}.0.0/24
          ip_range: ${CLUSTER_NET:-10.83}.0.128/25
          gateway: ${CLUSTER_NET:-10.83}.0.1

volumes:
  keys:
  data:
