# The broker, built from this checkout, for amd64 and arm64:
#
#   docker build -f deploy/compose/Dockerfile -t mainstem .
#
# and its debug information, as a file: docker build -f deploy/compose/Dockerfile --target debug --output . .
FROM rust:1-bookworm AS build
ARG TARGETARCH
RUN apt-get update && apt-get install -y --no-install-recommends clang libclang-dev cmake && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# RocksDB is compiled from source and linked statically, so the binary needs no lib/ directory.
RUN --mount=type=cache,id=mainstem-$TARGETARCH,target=/target --mount=type=cache,target=/usr/local/cargo/registry \
    CARGO_TARGET_DIR=/target .ci/precompiled cargo build --release --locked --package mainstem && mkdir /out && cd /out && \
    objcopy --only-keep-debug --compress-debug-sections /target/release/mainstem mainstem.debug && \
    objcopy --strip-all --add-gnu-debuglink=mainstem.debug /target/release/mainstem mainstem

FROM scratch AS debug
COPY --from=build /out/mainstem.debug /

FROM debian:bookworm-slim
# A numeric user id lets Kubernetes verify runAsNonRoot.
RUN useradd --system --uid 999 --create-home --home-dir /data mainstem
COPY --from=build /out/mainstem /usr/local/bin/mainstem
# CA certificates, for MQTT bridges over TLS.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
USER 999:999
VOLUME /data
# NATS, MQTT, STOMP, AMQP, Kafka, HTTP gateway, REST proxy, schema registry, cluster, monitoring.
EXPOSE 4222 1883 61613 5672 9092 8090 8082 8081 6222 8222
# SIGTERM drains the node: it transfers leadership and asks clients to reconnect to other nodes.
STOPSIGNAL SIGTERM
ENTRYPOINT ["mainstem"]
CMD ["serve", "--data-dir", "/data", "--mqtt-host", "0.0.0.0", "--stomp-host", "0.0.0.0", "--amqp-host", "0.0.0.0", "--kafka-host", "0.0.0.0", "--http-host", "0.0.0.0", "--rest-host", "0.0.0.0", "--registry-host", "0.0.0.0"]
