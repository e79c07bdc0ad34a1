{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "mainstem.name" . }}
{{- $admin := (include "mainstem.config" . | fromYaml).admin }}
{{- if and $admin.metrics_port (ne "off" (toString $admin.metrics_port)) }}
{{- fail "config.admin.metrics_port cannot be set with serviceMonitor, which scrapes the monitoring port" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- $metadata := include "mainstem.metadata" (list . $name) | fromYaml }}
  {{- include "mainstem.merge" (list $metadata (dict "labels" .Values.serviceMonitor.labels)) | nindent 2 }}
spec:
  # The alerts ask for job="mainstem".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "mainstem.selector" . | nindent 6 }}
  endpoints:
    - port: monitoring
      path: {{ $admin.base_path | default "" }}/metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- if $admin.tls }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
        ca:
          secret:
            name: {{ include "mainstem.tlsSecret" (list . "clients") }}
            key: ca.crt
      {{- end }}
{{- end }}
