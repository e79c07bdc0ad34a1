# The data center. It accepts the factory's link, and serves Kafka.
server_name: hub
streams: { domain: hub }

leafnodes:
  host: 127.0.0.1
  port: 7422
  users:
    - { name: factory, password: "${LINK_PASSWORD}" }

nats: { host: 127.0.0.1, port: 4222 }
kafka: { port: 9092 }
admin: { port: 8222 }
console: { port: 9080 }

mqtt: { enabled: false }
amqp: { enabled: false }
stomp: { enabled: false }
http: { enabled: false }
rest: { enabled: false }
registry: { enabled: false }
