# Builds an image that contains only the static binaries, their licences and the root certificates, and a keepalived
# image for deploy/docker/floating-address.yml.
#
#   docker build -t tidings .
#
# Where no image can be pulled, deploy/docker/build makes both from files on the host.
ARG RUST_IMAGE=rust:1.95-bookworm
ARG DEBIAN_IMAGE=debian:bookworm-slim

FROM ${DEBIAN_IMAGE} AS keepalived
RUN apt-get update && apt-get install -y --no-install-recommends keepalived wget && rm -rf /var/lib/apt/lists/*

FROM ${RUST_IMAGE} AS build
# The Cargo profile and features.
ARG PROFILE=release
ARG FEATURES=edge,kafka,unit3d
WORKDIR /src
COPY . .
# Only the result is kept, because the intermediate files would add gigabytes to the build cache.
RUN CARGO_INCREMENTAL=0 deploy/docker/build --files && mv target/image /image && rm -rf target

# deploy/docker/prebuilt.Dockerfile repeats this stage.
FROM scratch AS tidings
COPY --from=build /image/tidings* /usr/bin/
COPY --from=build /image/licences/ /licences/
COPY --from=build /image/ca-certificates.crt /etc/ssl/certs/
# Empty mount points, from which volumes inherit their owner.
COPY --from=build --chown=65532:65532 /image/owned/ /
# An unprivileged UID that is normally unused on hosts.
USER 65532:65532
# The default data directory outlives the container, and is writable even if its root is not.
VOLUME /var/lib/tidings
# It is the default for any other --user too.
ENV XDG_STATE_HOME=/var/lib
EXPOSE 6969/tcp 6969/udp
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s \
    CMD ["/usr/bin/tidings", "probe", "--health", "--quiet"]
ENTRYPOINT ["/usr/bin/tidings"]
CMD ["serve"]
