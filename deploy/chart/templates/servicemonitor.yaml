{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "mainstem.name" . }}
{{- $admin := (include "mainstem.config" . | fromYaml).admin }}
{{- if and $admin.metrics_port (ne "off" (toString $admin.metrics_port)) }}
{{- fail "config.admin.metrics_port cannot be set with serviceMonitor, which scrapes the monitoring port" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "mainstem.metadata" (list . $name .Values.serviceMonitor) | nindent 2 }}
spec:
  # The alerts ask for job="mainstem".
  jobLabel: prometheus-job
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
        serverName: {{ .Values.tls.clients.serverName | default (printf "%s.%s.svc" $name .Release.Namespace) | quote }}
        {{- if not .Values.serviceMonitor.publicCertificate }}
        ca:
          secret:
            name: {{ include "mainstem.tlsSecret" (list . "clients") | quote }}
            key: ca.crt
        {{- end }}
      {{- end }}
{{- end }}
