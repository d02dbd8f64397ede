# One node per host, for a cluster over several hosts. See docs/guide/install.md.
#
#   sudo host/tidings-host install                              # on each host
#   docker compose run --rm tidings cluster init --region eu    # on the first host
#   docker compose run --rm tidings cluster join --region us    # on the others
#   docker compose up -d --force-recreate
#
# Set TIDINGS_IMAGE, in the environment or in .env, to use another image.
services:
  tidings:
    image: ${TIDINGS_IMAGE:-tidings}
    # Preserves client addresses. The node ID defaults to the host's name.
    network_mode: host
    volumes:
      - settings:/etc/tidings
      - data:/var/lib/tidings
    restart: unless-stopped
    # Covers cluster.leave_timeout, draining HTTP requests and the final snapshot.
    stop_grace_period: 60s
    ulimits:
      nofile: {soft: 20000, hard: 20000}
    read_only: true
    # `cluster restore -` keeps the backup there while it reads it.
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging:
      driver: json-file
      options: {max-size: 10m, max-file: "3"}

volumes:
  settings:
  data:
