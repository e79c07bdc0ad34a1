{{- if not .Values.usersSecret }}
{{- $name := include "mainstem.usersSecret" . }}
{{- $known := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $passwords := dict }}
{{- range (.Values.config.auth).users }}
{{- if include "mainstem.needsPassword" . }}
{{- $user := include "mainstem.text" .name }}
{{- $_ := set $passwords $user (get $known $user | default (randAlphaNum 32 | b64enc)) }}
{{- end }}
{{- end }}
# Like the volumes, the passwords outlive the release.
apiVersion: v1
kind: Secret
metadata:
  {{- include "mainstem.metadata" (list . $name (dict "annotations" (dict "helm.sh/resource-policy" "keep"))) | nindent 2 }}
{{- with $passwords }}
data:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
