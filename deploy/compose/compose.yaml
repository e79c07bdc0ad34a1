# A three-node cluster, with one volume per node:
#
#   docker compose -f deploy/compose/compose.yaml up --build
#
# After `make image`, leave out --build. --wait returns when the image's health check passes on all nodes.
#
# Ports are published on 127.0.0.1:
#
#         NATS  MQTT  AMQP  STOMP  Kafka  HTTP  REST  registry  console  monitoring
#   n1    4222  1883  5672  61613  9092   8090  8082  8081      9080     8222
#   n2    4223  1884  5673  61614  9093   8190  8182  8181      9180     8223
#   n3    4224  1885  5674  61615  9094   8290  8282  8281      9280     8224
#
# NATS and Kafka clients discover nodes by their advertised addresses. For clients on other hosts or in other containers,
# change `ports`, MAINSTEM_NATS_CLIENT_ADVERTISE and MAINSTEM_KAFKA_ADVERTISE.
#
# Clients connect without credentials, or as guest/guest. Administration requires the system user in ../users.yaml:
#
#   docker compose -f deploy/compose/compose.yaml exec n1 mainstem cluster status --user sys --password sys
#
# The console is at http://localhost:9080/. Log in as sys/sys to see all accounts.
#
# The cluster port is not published, so the nodes trust the Compose network (cluster.insecure). Across hosts, set cluster.secret or
# cluster.tls instead: see docs/deploy/clustering.md.
name: mainstem

x-node: &node
  image: mainstem
  # n1 builds the image for all nodes. Parallel builds of one tag can fail with "already exists".
  pull_policy: never
  restart: unless-stopped
  # Must exceed --drain-timeout below, with time left to close the store.
  stop_grace_period: 45s
  # File descriptors for 65,536 connections and the store.
  ulimits:
    nofile: 131072

x-command: &serve >-
  serve --config /etc/mainstem.yaml --data-dir /data --nats-host 0.0.0.0 --admin-host 0.0.0.0 --admin-port 8222
  --mqtt-host 0.0.0.0 --amqp-host 0.0.0.0 --stomp-host 0.0.0.0 --kafka-host 0.0.0.0
  --http-host 0.0.0.0 --rest-host 0.0.0.0 --registry-host 0.0.0.0 --console-host 0.0.0.0
  --cluster-listen 0.0.0.0:6222 --cluster-peers n1:6222,n2:6222,n3:6222 --set cluster.insecure=true --drain-timeout 30s

services:
  n1:
    <<: *node
    build:
      context: ../..
      dockerfile: deploy/compose/Dockerfile
      # Taken from the environment, if it is set there.
      args: [MAINSTEM_COMMIT]
    hostname: n1
    command: *serve
    environment:
      MAINSTEM_SERVER_NAME: n1
      MAINSTEM_CLUSTER_ADVERTISE: "n1:6222"
      MAINSTEM_NATS_CLIENT_ADVERTISE: "localhost:4222"
      MAINSTEM_KAFKA_ADVERTISE: "127.0.0.1:9092"
    ports:
      - "127.0.0.1:4222:4222"
      - "127.0.0.1:1883:1883"
      - "127.0.0.1:5672:5672"
      - "127.0.0.1:61613:61613"
      - "127.0.0.1:9092:9092"
      - "127.0.0.1:8090:8090"
      - "127.0.0.1:8082:8082"
      - "127.0.0.1:8081:8081"
      - "127.0.0.1:9080:9080"
      - "127.0.0.1:8222:8222"
    volumes: ["n1:/data", "../users.yaml:/etc/mainstem.yaml:ro"]
  n2:
    <<: *node
    hostname: n2
    command: *serve
    environment:
      MAINSTEM_SERVER_NAME: n2
      MAINSTEM_CLUSTER_ADVERTISE: "n2:6222"
      MAINSTEM_NATS_CLIENT_ADVERTISE: "localhost:4223"
      MAINSTEM_KAFKA_ADVERTISE: "127.0.0.1:9093"
    ports:
      - "127.0.0.1:4223:4222"
      - "127.0.0.1:1884:1883"
      - "127.0.0.1:5673:5672"
      - "127.0.0.1:61614:61613"
      - "127.0.0.1:9093:9092"
      - "127.0.0.1:8190:8090"
      - "127.0.0.1:8182:8082"
      - "127.0.0.1:8181:8081"
      - "127.0.0.1:9180:9080"
      - "127.0.0.1:8223:8222"
    volumes: ["n2:/data", "../users.yaml:/etc/mainstem.yaml:ro"]
  n3:
    <<: *node
    hostname: n3
    command: *serve
    environment:
      MAINSTEM_SERVER_NAME: n3
      MAINSTEM_CLUSTER_ADVERTISE: "n3:6222"
      MAINSTEM_NATS_CLIENT_ADVERTISE: "localhost:4224"
      MAINSTEM_KAFKA_ADVERTISE: "127.0.0.1:9094"
    ports:
      - "127.0.0.1:4224:4222"
      - "127.0.0.1:1885:1883"
      - "127.0.0.1:5674:5672"
      - "127.0.0.1:61615:61613"
      - "127.0.0.1:9094:9092"
      - "127.0.0.1:8290:8090"
      - "127.0.0.1:8282:8082"
      - "127.0.0.1:8281:8081"
      - "127.0.0.1:9280:9080"
      - "127.0.0.1:8224:8222"
    volumes: ["n3:/data", "../users.yaml:/etc/mainstem.yaml:ro"]

volumes: { n1: {}, n2: {}, n3: {} }
