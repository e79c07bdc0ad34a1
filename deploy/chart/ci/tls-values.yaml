# TLS on all ports, with certificates from existing Secrets. MQTT also accepts plaintext.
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
    tls:
      plaintext_port: 1883
