{{- $values := .Values.dashboards | default dict }}
{{- if $values.enabled }}
{{- $name := printf "%s-dashboards" (include "mainstem.name" .) }}
{{- $labels := mergeOverwrite (dict "grafana_dashboard" "1") ($values.labels | default dict) }}
{{- $metadata := include "mainstem.metadata" (list . $name (dict "labels" $labels "annotations" $values.annotations)) | fromYaml }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- set $metadata "namespace" ($values.namespace | default .Release.Namespace) | toYaml | nindent 2 }}
data:
  {{- /* Grafana's sidecar writes the keys of all ConfigMaps into one directory, so they need a prefix. */}}
  {{- range $path, $_ := .Files.Glob "monitoring/dashboards/*.json" }}
  mainstem-{{ base $path }}: |
    {{- $.Files.Get $path | trim | nindent 4 }}
  {{- end }}
{{- end }}
