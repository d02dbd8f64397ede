# An image that contains only the static binary, and a keepalived image for docker-compose.yml.
#
# deploy/docker/build builds both from files on the host and pulls no image. To build from upstream images instead:
#
#   docker build --target upstream -t tidings .
#   docker build --target keepalived-upstream -t tidings-keepalived .
ARG RUST_IMAGE=rust:1.95-bookworm
ARG DEBIAN_IMAGE=debian:bookworm-slim

# The legacy builder runs every stage before the target, so the prebuilt stages precede all that pull an image.
FROM scratch AS base
# An unprivileged UID that is normally unused on hosts.
USER 65532:65532
EXPOSE 6969/tcp 6969/udp
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s \
    CMD ["/usr/bin/tidings", "probe", "--target", "udp://127.0.0.1:6969", "--health", "--quiet"]
ENTRYPOINT ["/usr/bin/tidings"]
CMD ["serve"]

# Uses the files that deploy/docker/build writes to target/image/.
FROM base AS prebuilt
COPY tidings /usr/bin/tidings
# Empty mount points, from which volumes inherit their owner.
COPY --chown=65532:65532 owned/ /

FROM scratch AS keepalived-prebuilt
COPY keepalived/ /

FROM ${DEBIAN_IMAGE} AS keepalived-upstream
RUN apt-get update && apt-get install -y --no-install-recommends keepalived wget && rm -rf /var/lib/apt/lists/*

FROM ${RUST_IMAGE} AS build
WORKDIR /src
COPY . .
RUN deploy/docker/build --files

FROM base AS upstream
COPY --from=build /src/target/image/tidings /usr/bin/tidings
COPY --from=build --chown=65532:65532 /src/target/image/owned/ /
