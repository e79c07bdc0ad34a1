{{- define "mainstem.updateStrategy" }}
{{- ((.Values.merge.statefulSet).updateStrategy).type | default (ternary "RollingUpdate" "OnDelete" (not (.Values.upgradeGuard).paused)) }}
{{- end }}

{{- define "mainstem.statefulSetSpec" }}
replicas: {{ .Values.replicas }}
serviceName: {{ include "mainstem.name" . }}-nodes
# Nodes need each other to get ready. With this policy a rollout ignores lower-numbered pods that are down: see upgrade-guard.yaml.
podManagementPolicy: Parallel
updateStrategy:
  type: {{ include "mainstem.updateStrategy" . }}
  {{- if eq "RollingUpdate" (include "mainstem.updateStrategy" .) }}
  # Explicit, so that Helm removes it for OnDelete.
  rollingUpdate:
    partition: 0
  {{- else }}
  rollingUpdate: null
  {{- end }}
selector:
  matchLabels:
    {{- include "mainstem.selector" . | nindent 4 }}
template:
  {{- include "mainstem.podTemplate" . | nindent 2 }}
{{- if .Values.persistence.enabled }}
# Immutable, so without the common labels. The API server's defaults are explicit, or Argo CD would report a difference.
volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
      {{- with .Values.persistence.annotations }}
      annotations:
        {{- include "mainstem.textMap" (list .) | nindent 8 }}
      {{- end }}
    spec:
      accessModes: [ReadWriteOnce]
      volumeMode: Filesystem
      {{- with .Values.persistence.storageClass }}
      storageClassName: {{ include "mainstem.text" . | quote }}
      {{- end }}
      resources:
        requests:
          storage: {{ include "mainstem.text" .Values.persistence.size | quote }}
{{- end }}
{{- end }}
{{- include "mainstem.validate" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "mainstem.metadata" (list . (include "mainstem.name" .)) | nindent 2 }}
spec:
  {{- include "mainstem.merge" (list (include "mainstem.statefulSetSpec" . | fromYaml) .Values.merge.statefulSet) | nindent 2 }}
