# TLS with certificates from cert-manager, and metrics for the Prometheus Operator.
replicas: 1
tls:
  clients:
    issuer:
      name: authority
      kind: ClusterIssuer
    hosts: [mq.example.com]
  nodes:
    issuer:
      name: nodes
      kind: Issuer
config:
  admin:
    tls: true
serviceMonitor:
  enabled: true
  labels:
    release: prometheus
prometheusRule:
  enabled: true
  labels:
    release: prometheus
dashboards:
  enabled: true
networkPolicy:
  monitoringFrom:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
