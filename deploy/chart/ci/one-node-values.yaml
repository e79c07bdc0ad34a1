# One node without persistence or authentication, for a test environment.
replicas: 1
persistence:
  enabled: false
config:
  auth:
    users: []
  mqtt:
    enabled: false
networkPolicy:
  enabled: false
