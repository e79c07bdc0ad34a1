# A large installation: custom users and accounts, strict placement, a load balancer and higher limits.
replicas: 1
image:
  pullSecrets: [registry]
usersSecret: given-users
config:
  auth:
    accounts:
      - name: SHOP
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
  nats:
    max_connections: 1000000
    max_payload: 8MiB
  streams:
    max_ack_pending: "off"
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
