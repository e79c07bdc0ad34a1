# TLS on all ports, with certificates from existing Secrets.
tls:
  clients:
    secret: given-tls
  nodes:
    secret: given-tls
config:
  admin:
    tls: true
  nats:
    websocket:
      port: 8080
  mqtt:
    port: 8883
