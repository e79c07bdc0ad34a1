# Default values, validated by values.schema.json. See docs/deploy/kubernetes.md.

# Number of nodes: 1, 3 or 5. Read docs/deploy/kubernetes.md before scaling down.
replicas: 3

# Replace the chart's name in labels and object names, or the whole name prefix. Set them only at the first install.
nameOverride: ""
fullnameOverride: ""

# Added to every object and pod.
commonLabels: {}
commonAnnotations: {}

# Shared with a parent chart.
global:
  # Takes precedence over image.registry.
  imageRegistry: ""
  imagePullSecrets: []

image:
  # Replaces the registry in `repository`, if that has one.
  registry: ""
  repository: mainstem
  # Defaults to the chart's appVersion.
  tag: ""
  # sha256:...
  digest: ""
  pullPolicy: IfNotPresent
  # Names of image pull Secrets.
  pullSecrets: []

# Broker configuration (docs/reference/configuration.md). Keys set here override those that the chart sets.
config:
  auth:
    # A user without a password, nkey or certificate gets its password from usersSecret. See docs/secure/authentication.md.
    users:
      - name: app
      # The system user, for the console, `mainstem cluster` and `nats server`.
      - name: sys
        account: $SYS
    # OpenID Connect providers go in `issuers` (docs/secure/oidc.md). Users, roles and accounts can have a `quota` (docs/secure/quotas.md).
    # `accounts` can have mappings, exports and imports (docs/secure/accounts.md). With `operator` (docs/secure/nats-jwt.md), set `users: []`.
  # A hub sets `leafnodes.port`, and a leaf `leafnodes.remotes` (docs/deploy/leaf-nodes.md).
  # `telemetry.endpoint` exports spans to an OpenTelemetry collector (docs/operate/tracing.md).

# An existing Secret with one password per user name. If empty, the chart generates passwords and keeps them across upgrades.
# Set it with Argo CD or `helm template`, which would generate new passwords each time.
usersSecret: ""

# An existing Secret whose key `secret` the nodes prove to each other: at least 16 random characters. If empty, the chart generates
# one and keeps it across upgrades, unless tls.nodes is set. Set it with Argo CD or `helm template`.
clusterSecret: ""

# Keys of existing Secrets for the items of config.auth.issuers, by issuer name. For example:
#   corp:
#     clientSecret: {name: mainstem-sso, key: client-secret}
#     ca: {name: internal-ca, key: ca.crt}
#     bearerToken: {name: mainstem-discovery, key: token}
#     proxyCredentials: {name: proxy-login, key: credentials}
issuerSecrets: {}

# Keys of existing Secrets for config.telemetry: request `headers` (NAME=VALUE lines), the collector's `ca`, and a client `cert` and `key`.
# For example {headers: {name: otel-login, key: headers}}
telemetrySecrets: {}

# Keys of existing Secrets for the bucket of config.tiered_storage (docs/operate/tiered-storage.md): `accessKeyId`, `secretAccessKey`
# and the store's `ca`. Pods read them at startup. For example
# {accessKeyId: {name: s3, key: id}, secretAccessKey: {name: s3, key: secret}}
# For an IAM role on EKS, set eks.amazonaws.com/role-arn in serviceAccount.annotations instead, and in config.tiered_storage:
# {role_arn: "${AWS_ROLE_ARN}", web_identity_token_file: "${AWS_WEB_IDENTITY_TOKEN_FILE}"}
tieredStorageSecrets: {}

# Existing Secrets with credentials and certificates for config.leafnodes, each mounted at /etc/mainstem/leaf/NAME.
leafSecrets: []

# A Job runs `mainstem apply` (docs/operate/apply.md) after each install, upgrade and rollback, if there are resources or `prune` is on.
apply:
  # Lists of topics, queues, streams, users and other resources, for example {topics: [{name: orders, partitions: 6}]}
  resources: {}
  # More resource files by name, each a map or text, for example from --set-file apply.files.shop=shop.yaml
  files: {}
  # The account of documents that name none.
  account: $G
  # Existing Secrets for the users' `password_file`, each mounted at /etc/mainstem/secrets/NAME.
  secrets: []
  # The named set that owns what the Job creates.
  set: helm
  # Delete the set's resources that are no longer declared.
  prune: false
  # Other sets whose resources move to this one if the values declare them.
  takeOverFrom: []
  # Allow changes and deletions that can delete messages.
  allowDataLoss: false
  # How long the Job retries. Keep it below Helm's --timeout.
  timeoutSeconds: 270
  # The administrator that the Job logs in as. Empty for a token or a client certificate.
  user: sys
  # The key of an existing Secret with its password or token, for example {name: deployer, key: password}. Defaults to the users Secret.
  password: {}
  # An existing Secret with tls.crt and tls.key, if the console port verifies client certificates.
  certificateSecret: ""
  # The URL of the console port. Required if its certificate lacks the Services' names.
  url: ""

persistence:
  # false uses an emptyDir: a replaced pod loses its data and recovers only what other nodes replicate.
  enabled: true
  # To change it, see "Grow the volumes" in docs/deploy/kubernetes.md.
  size: 10Gi
  # Empty selects the default StorageClass.
  storageClass: ""
  annotations: {}

# Certificates: an existing Secret with tls.crt, tls.key and ca.crt, or a cert-manager issuer. See docs/secure/tls.md.
tls:
  # For all client listeners, and for monitoring with `config.admin.tls: true`. ca.crt is optional unless clients are verified.
  clients:
    secret: ""
    # For example {name: our-ca, kind: ClusterIssuer}
    issuer: {}
    # Additional DNS names or IP addresses for an issued certificate.
    hosts: []
    # If the certificate lacks the Services' names: a name that it has, for Prometheus and for commands in the pods.
    serverName: ""
  # Mutual TLS between nodes. Use a dedicated CA.
  nodes:
    secret: ""
    issuer: {}

# The cluster's DNS suffix, for issued certificates.
clusterDomain: cluster.local

# The client Service. Kafka clients outside the pod network also need externalKafka.
service:
  type: ClusterIP
  annotations: {}
  # Fixed node ports by port name, for example {mqtt: 31883}.
  nodePorts: {}
  # Names of ports to keep off this Service, for example [console, mqtt-plain] on a public load balancer.
  excludePorts: []

# A Service for each broker, for Kafka clients outside the pod network. {index} in host and annotations is the pod's ordinal.
externalKafka:
  enabled: false
  # LoadBalancer or NodePort.
  type: LoadBalancer
  # The advertised host, for example "kafka-{index}.example.com". If empty: the address of the load balancer or Kubernetes node.
  host: ""
  # Broker N gets this node port plus N. If 0, Kubernetes chooses.
  firstNodePort: 0
  annotations: {}

ingress:
  enabled: false
  className: ""
  annotations: {}
  # A host for each listener to expose: console, http, rest, registry, management, websocket, mqtt-websocket or stomp-websocket.
  hosts: {}
  # Serve each host with the Secret NAME-LISTENER-ingress-tls, which a cert-manager annotation can create.
  tls: false
  # An existing Secret for all hosts instead.
  tlsSecret: ""

# The broker sizes its caches, budgets and memory streams for the memory limit, which should be at least 256Mi.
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

# Brokers spread replicas across zones, and Kafka clients see the zone as the rack.
zone:
  # The label of the Kubernetes node that holds its zone. Reading it takes a ClusterRole. If empty, brokers use the pod's
  # topology.kubernetes.io/zone label, which Kubernetes 1.35 and newer set.
  nodeLabel: ""

podDisruptionBudget:
  enabled: true
  # Keep this at 1 even with five nodes: most Raft groups have three replicas.
  maxUnavailable: 1
  # Replaces maxUnavailable if set.
  minAvailable: ""
  # IfHealthyBudget or AlwaysAllow.
  unhealthyPodEvictionPolicy: ""

# Keeps a rollout from stopping a pod while another one is down.
upgradeGuard:
  # A Job that delays `helm upgrade` and `helm rollback`, and fails them after timeoutSeconds.
  hook: true
  timeoutSeconds: 240
  # A ValidatingAdmissionPolicy (cluster-scoped) that also covers `kubectl rollout restart` and failures during a rollout.
  admissionPolicy: false
  # Apply changes only to pods that you delete, for example to repair one that is down.
  paused: false

# Leave user and group ids to OpenShift: true, false, or auto to detect it.
openshift: auto

# Graceful shutdown: a pod waits preStopSeconds for its removal from the Service, then drains its connections.
terminationGracePeriodSeconds: 60
preStopSeconds: 5

# Restricts the cluster port to the pods of this release. Without tls.nodes, its traffic is not encrypted.
networkPolicy:
  enabled: true
  # Sources allowed on the client ports (empty: all) and the monitoring port (empty: none), as in a NetworkPolicy's `from`.
  clientsFrom: []
  monitoringFrom:
    - podSelector: {}
  # Sources allowed on the leaf node port. If empty, clientsFrom applies.
  leafnodesFrom: []
  # Additional ingress rules.
  extraIngress: []

# For the Prometheus Operator. networkPolicy.monitoringFrom must allow Prometheus. See docs/operate/monitoring.md.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
  # With config.admin.tls: verify with the system CAs, because the Secret of tls.clients has no ca.crt.
  publicCertificate: false

# The alerts of monitoring/alerts.yaml, limited to this release. See docs/operate/monitoring.md.
prometheusRule:
  enabled: false
  # Labels of the object, for the ruleSelector of your Prometheus.
  labels: {}
  annotations: {}
  # Labels added to every alert.
  alertLabels: {}
  # Names of alerts to omit.
  disabled: []
  # expr, for, labels or annotations by alert name, for example {MainstemDown: {for: 5m}}
  overrides: {}
  # Label matchers for this release's targets. Required without serviceMonitor.
  selector: ""

# A ConfigMap with the label grafana_dashboard: "1", for Grafana's sidecar. Enable it in one release per Grafana.
dashboards:
  enabled: false
  # Defaults to the release's namespace.
  namespace: ""
  labels: {}
  annotations: {}

serviceAccount:
  # An existing ServiceAccount. If empty, the chart creates one.
  name: ""
  annotations: {}

# Merged into the generated manifests: maps by key, list items by name. Other items are appended, and null removes a key.
merge:
  # nodeSelector, tolerations, priorityClassName, volumes, sidecar containers.
  podSpec: {}
  podMetadata: {}
  # env, volumeMounts.
  container: {}
  # resources and securityContext of the init container, the Jobs and the test.
  helperContainer: {}
  statefulSet: {}
  service: {}
  externalKafkaService: {}

# Additional manifests, as maps or strings, rendered as templates.
extraObjects: []
