{{- if not .Values.serviceAccount.name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "mainstem.metadata" (list . (include "mainstem.name" .) .Values.serviceAccount) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
