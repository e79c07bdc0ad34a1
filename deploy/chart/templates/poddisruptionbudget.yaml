{{- $budget := .Values.podDisruptionBudget | default dict }}
{{- if dig "enabled" true $budget }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "mainstem.metadata" (list . (include "mainstem.name" .)) | nindent 2 }}
spec:
  {{- if include "mainstem.text" $budget.minAvailable }}
  minAvailable: {{ $budget.minAvailable }}
  {{- else }}
  maxUnavailable: {{ include "mainstem.text" $budget.maxUnavailable | default 1 }}
  {{- end }}
  {{- with $budget.unhealthyPodEvictionPolicy }}
  unhealthyPodEvictionPolicy: {{ . }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "mainstem.selector" . | nindent 6 }}
{{- end }}
