# The factory. It serves MQTT, with or without its link to the hub.
server_name: factory
streams: { domain: edge }

leafnodes:
  remotes:
    # nats-leaf://factory:PASSWORD@HUB:7422
    - urls: ["${HUB_URL}"]

nats: { host: 127.0.0.1, port: 4223 }
mqtt: { port: 1883 }
admin: { port: 8223 }
console: { port: 9081 }

kafka: { enabled: false }
amqp: { enabled: false }
stomp: { enabled: false }
http: { enabled: false }
rest: { enabled: false }
registry: { enabled: false }
