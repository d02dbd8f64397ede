# The images of the top-level Dockerfile, from the files that deploy/docker/build writes to target/image/.
FROM scratch AS tidings
COPY tidings* /usr/bin/
COPY licences/ /licences/
COPY ca-certificates.crt /etc/ssl/certs/
# Empty mount points, from which volumes inherit their owner.
COPY --chown=65532:65532 owned/ /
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

FROM scratch AS keepalived
COPY keepalived/ /
