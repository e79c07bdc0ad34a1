{{- if and (include "mainstem.clusterSecret" .) (not .Values.clusterSecret) }}
{{- $name := include "mainstem.clusterSecret" . }}
{{- $known := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
# Like the volumes, the secret outlives the release.
apiVersion: v1
kind: Secret
metadata:
  {{- include "mainstem.metadata" (list . $name (dict "annotations" (dict "helm.sh/resource-policy" "keep"))) | nindent 2 }}
# A render without `lookup` has another value, which would cut off each pod that restarts. Applying it fails instead.
immutable: true
data:
  secret: {{ $known.secret | default (randAlphaNum 32 | b64enc) }}
{{- end }}
