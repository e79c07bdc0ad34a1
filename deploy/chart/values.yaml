# Default values, validated by values.schema.json. See docs/kubernetes.md.

# Number of nodes: 1, 3 or 5. Read docs/kubernetes.md before scaling down.
replicas: 3

image:
  repository: mainstem
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of image pull Secrets.
  pullSecrets: []

# Broker configuration (docs/configuration.md). Keys set here override those that the chart sets.
config:
  auth:
    # A user without a password, nkey or certificate gets its password from usersSecret. See docs/authentication.md.
    users:
      - name: app
      # The system user, for `mainstem cluster` and `nats server`.
      - name: sys
        account: $SYS

# An existing Secret with one password per user name. If empty, the chart generates passwords and keeps them across upgrades.
usersSecret: ""

persistence:
  # false uses an emptyDir: a replaced pod loses its data and recovers only what other nodes replicate.
  enabled: true
  size: 10Gi
  # Empty selects the default StorageClass.
  storageClass: ""
  annotations: {}

# Certificates: an existing Secret with tls.crt, tls.key and ca.crt, or a cert-manager issuer. See docs/tls.md.
tls:
  # For all client listeners, and for monitoring with `config.admin.tls: true`.
  clients:
    secret: ""
    # For example {name: our-ca, kind: ClusterIssuer}
    issuer: {}
    # Additional DNS names for the certificate, for external clients.
    hosts: []
  # Mutual TLS between nodes. Use a dedicated CA.
  nodes:
    secret: ""
    issuer: {}

# The client Service. Kafka clients bootstrap through it and then connect to the pods, so they must be in the pod network.
service:
  type: ClusterIP
  annotations: {}

# `config.streams.max_memory` defaults to half of the memory limit.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 2Gi

# Pod placement: `required`, `preferred` or `off`.
spread:
  # Anti-affinity: one pod per host.
  hosts: preferred
  # Topology spread across zones.
  zones: preferred

# Graceful shutdown: a pod waits preStopSeconds for its removal from the Service, then drains its connections.
terminationGracePeriodSeconds: 60
preStopSeconds: 5

# Restricts the cluster port to the pods of this release. Without tls.nodes, that port has no authentication.
networkPolicy:
  enabled: true
  # Sources allowed on the client ports (empty: all) and the monitoring port (empty: none), as in a NetworkPolicy's `from`.
  clientsFrom: []
  monitoringFrom:
    - podSelector: {}

# For the Prometheus Operator. networkPolicy.monitoringFrom must allow Prometheus. See docs/monitoring.md.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

serviceAccount:
  # An existing ServiceAccount. If empty, the chart creates one without permissions.
  name: ""
  annotations: {}

# Merged into the generated manifests: maps are merged by key, lists are appended.
merge:
  # nodeSelector, tolerations, priorityClassName, volumes, sidecar containers.
  podSpec: {}
  podMetadata: {}
  # env, volumeMounts.
  container: {}
  statefulSet: {}
  service: {}

# Additional manifests, as maps or strings, rendered as templates.
extraObjects: []
