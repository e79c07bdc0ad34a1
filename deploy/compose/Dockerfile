# The broker, for amd64 and arm64. `make image` replaces the `build` stage with a binary that is already built. To compile here instead:
#
#   docker build -f deploy/compose/Dockerfile --build-arg MAINSTEM_COMMIT=$(git rev-parse HEAD) -t mainstem .
#
# Replace `-t mainstem` with `--target debug --output .` to export its debug information as a file.
FROM rust:1.100-bookworm AS build
ARG TARGETARCH
RUN apt-get update && apt-get install -y --no-install-recommends clang libclang-dev cmake && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# The context has no .git. Without this argument, the broker reports its commit as unknown.
ARG MAINSTEM_COMMIT
# RocksDB is compiled from source and linked statically, so the binary needs no lib/ directory.
RUN --mount=type=cache,id=mainstem-$TARGETARCH,target=/target --mount=type=cache,target=/usr/local/cargo/registry \
    CARGO_TARGET_DIR=/target CARGO_PROFILE_RELEASE_DEBUG=line-tables-only \
    .ci/precompiled cargo build --release --locked --package mainstem && mkdir /out && cd /out && \
    objcopy --only-keep-debug --compress-debug-sections /target/release/mainstem /mainstem.debug && \
    objcopy --strip-all --add-gnu-debuglink=/mainstem.debug /target/release/mainstem mainstem

FROM scratch AS debug
COPY --from=build /mainstem.debug /

FROM debian:bookworm-slim
# ca-certificates: MQTT bridges over TLS. tzdata: time zones of JetStream schedules. procps: `nats-server --signal`.
# curl and jq: the Helm chart's scripts. The health check uses curl and procps.
ARG PACKAGES="ca-certificates curl jq procps tzdata"
RUN apt-get update && apt-get install -y --no-install-recommends $PACKAGES && rm -rf /var/lib/apt/lists/*
# Group 0 may write to /data, because OpenShift and `docker run --user UID` run an arbitrary user in that group.
RUN useradd --system --uid 999 --home-dir /data mainstem && install -d -o 999 -g 0 -m 770 /data
# A checkout's binary comes with a lib/ directory. Running it fails the build if it needs a newer C library than this system's.
COPY --from=build /out/ /opt/mainstem/
RUN ln -s /opt/mainstem/mainstem /usr/local/bin/mainstem && mainstem version
COPY deploy/compose/healthcheck /usr/local/bin/mainstem-healthcheck
COPY LICENSE /usr/share/doc/mainstem/LICENSE
COPY broker/ops/console/dist/licenses.txt /usr/share/doc/mainstem/console-licenses.txt
# A numeric user id lets Kubernetes verify runAsNonRoot.
USER 999:999
# These defaults yield to flags, variables and the configuration file, and apply even if arguments replace CMD.
# With users, port 8222 serves only the health checks and /metrics beyond loopback, unless admin.host is set.
# The console refuses clients outside the container until there is a user or a token.
ENV MAINSTEM_DEFAULT_DATA_DIR=/data MAINSTEM_DEFAULT_HOST=0.0.0.0
VOLUME /data
# NATS, MQTT, STOMP, AMQP, Kafka, HTTP gateway, REST proxy, schema registry, console, cluster, monitoring.
EXPOSE 4222 1883 61613 5672 9092 8090 8082 8081 9080 6222 8222
# SIGTERM drains the node: it transfers leadership and asks clients to reconnect to other nodes.
STOPSIGNAL SIGTERM
# Failures during the start period do not count, which leaves time for recovery. The first success ends it.
HEALTHCHECK --interval=5s --timeout=10s --start-period=2m CMD ["mainstem-healthcheck"]
ENTRYPOINT ["mainstem"]
CMD ["serve"]
