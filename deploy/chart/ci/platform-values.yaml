# A large installation: custom users and accounts, strict placement, a load balancer and higher limits.
replicas: 1
commonLabels:
  cost-center: 4711
commonAnnotations:
  example.com/team: messaging
global:
  imageRegistry: registry.example.com
image:
  pullSecrets: [registry]
usersSecret: given-users
config:
  auth:
    accounts:
      - name: SHOP
        quota:
          messages_per_second: 1000000
          bytes_per_second: 100MiB
    users:
      - name: shop
        account: SHOP
        permissions:
          publish:
            allow: ["shop.>", "$JS.API.>"]
      - name: sys
        account: $SYS
      - name: old
        password: $2a$04$abcdefghijklmnopqrstuuLRw3uD/Sse6gDDJrla7qCI.S4l9rPAO
  management:
    enabled: true
  nats:
    websocket:
      port: 8080
    max_connections: 1000000
    max_payload: 8MiB
  streams:
    max_ack_pending: off
    max_store: 5GiB
persistence:
  size: 20Gi
  annotations:
    example.com/backup: daily
resources:
  requests:
    cpu: "1"
    memory: 1.5Gi
  limits:
    memory: 1.5Gi
spread:
  hosts: required
  zones: required
service:
  type: LoadBalancer
  annotations:
    example.com/internal: "true"
  nodePorts:
    mqtt: 30001
  excludePorts: [management]
ingress:
  enabled: true
  className: public
  tls: true
  hosts:
    console: mq.example.com
    http: api.mq.example.com
    websocket: ws.mq.example.com
podDisruptionBudget:
  unhealthyPodEvictionPolicy: AlwaysAllow
serviceAccount:
  annotations:
    example.com/role: mainstem
merge:
  podSpec:
    tolerations:
      - key: dedicated
        operator: Exists
    volumes:
      - name: more
        emptyDir: {}
  podMetadata:
    annotations:
      example.com/logs: json
  container:
    env:
      - name: MAINSTEM_LOG_FORMAT
        value: json
    volumeMounts:
      - name: more
        mountPath: /more
  statefulSet:
    minReadySeconds: 1
  service:
    externalTrafficPolicy: Local
extraObjects:
  - apiVersion: v1
    kind: Secret
    metadata:
      name: given-users
    stringData:
      shop: "{{ .Release.Name }}-shop"
      sys: "{{ .Release.Name }}-sys"
  - |
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: {{ include "mainstem.name" . }}-notes
    data:
      owner: shop
