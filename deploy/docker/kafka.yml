# Adds an Apache Kafka broker to docker-compose.yml, and sends it the announce events. The image must be rebuilt for it.
#
#   docker compose -f docker-compose.yml -f deploy/docker/kafka.yml up -d --build

x-kafka: &kafka
  image: apache/kafka:3.9.1
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}

services:
  keys:
    build:
      args: [FEATURES=kafka]

  eu-1: &node
    environment:
      TIDINGS_EVENTS__ENABLED: "true"
      TIDINGS_EVENTS__FORM: recovery
      TIDINGS_EVENTS__KAFKA_BROKERS: '["kafka:9092"]'
  eu-2: *node
  us-1: *node
  us-2: *node
  ap-1: *node
  ap-2: *node

  # One node that is both broker and controller.
  kafka:
    <<: *kafka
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
    restart: unless-stopped

  # Creates the topic and exits.
  kafka-topic:
    <<: *kafka
    command: /opt/kafka/bin/kafka-topics.sh --bootstrap-server kafka:9092 --create --if-not-exists --topic tidings-announces --partitions 6
    depends_on: [kafka]
    restart: on-failure

volumes:
  kafka:
