{{- $name := include "mainstem.name" . }}
{{- $config := include "mainstem.config" . | fromYaml }}
{{- $ports := include "mainstem.clientPorts" . | fromYaml }}
{{- range $port, $number := set $ports "monitoring" $config.admin.port }}
{{- if not (regexMatch "^[1-9]" (toString $number)) }}
{{- fail (printf "config: the %s port is %v, but Services and probes require a fixed port number (to disable a protocol, set its `enabled` key to false)" $port $number) }}
{{- end }}
{{- end }}
{{- if and $config.admin.tls (or $config.nats.tls.verify $config.nats.tls.verify_and_map) }}
{{- fail "config.admin.tls: config.nats.tls.verify requires a client certificate, which probes cannot present" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "mainstem.metadata" (list . $name) | nindent 2 }}
{{- define "mainstem.statefulSetSpec" }}
{{- $name := include "mainstem.name" . }}
replicas: {{ .Values.replicas }}
serviceName: {{ $name }}-nodes
# Nodes need each other to get ready. Upgrades still go from one to the next.
podManagementPolicy: Parallel
selector:
  matchLabels:
    {{- include "mainstem.selector" . | nindent 4 }}
template:
  metadata:
    {{- $metadata := dict
      "labels" (include "mainstem.selector" . | fromYaml)
      "annotations" (dict "checksum/config" (include "mainstem.checksum" .))
    }}
    {{- include "mainstem.merge" (list $metadata .Values.merge.podMetadata) | nindent 4 }}
  spec:
    {{- include "mainstem.merge" (list (include "mainstem.podSpec" . | fromYaml) .Values.merge.podSpec) | nindent 4 }}
{{- if .Values.persistence.enabled }}
volumeClaimTemplates:
  - metadata:
      name: data
      {{- with .Values.persistence.annotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .Values.persistence.storageClass }}
      storageClassName: {{ . }}
      {{- end }}
      resources:
        requests:
          storage: {{ .Values.persistence.size }}
{{- end }}
{{- end }}
spec:
  {{- include "mainstem.merge" (list (include "mainstem.statefulSetSpec" . | fromYaml) .Values.merge.statefulSet) | nindent 2 }}
