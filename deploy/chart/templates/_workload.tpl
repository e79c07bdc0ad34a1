{{- /* What the broker pods and the hook pods have in common. */}}

{{- define "mainstem.commonContainer" -}}
image: {{ include "mainstem.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{- define "mainstem.commonPodSpec" -}}
automountServiceAccountToken: false
{{- /* The variables of Services would look like the broker's own. */}}
enableServiceLinks: false
{{- $secrets := list }}
{{- range concat ((.Values.global).imagePullSecrets | default list) (.Values.image.pullSecrets | default list) }}
{{- $secrets = append $secrets (ternary . (dict "name" (include "mainstem.text" .)) (kindIs "map" .)) }}
{{- end }}
{{- with $secrets }}
imagePullSecrets: {{ uniq . | toJson }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- /* OpenShift assigns ids from the namespace's range, and refuses others. */}}
  {{- if not (ternary .Values.openshift (.Capabilities.APIVersions.Has "security.openshift.io/v1") (kindIs "bool" .Values.openshift)) }}
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- end }}

{{- /* A hook pod runs on the same machines and as the same user as the brokers. */}}
{{- define "mainstem.hookPodSpec" -}}
{{- $overrides := pick (.Values.merge.podSpec | default dict) "securityContext" "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" -}}
{{ include "mainstem.merge" (list (include "mainstem.commonPodSpec" . | fromYaml) $overrides) }}
restartPolicy: Never
{{- end }}

{{- /* A short-lived container. It has requests and limits, because a ResourceQuota refuses pods without them. */}}
{{- define "mainstem.helperContainer" -}}
{{- $container := include "mainstem.commonContainer" . | fromYaml -}}
{{- $resources := dict "cpu" "250m" "memory" "128Mi" -}}
{{- $_ := set $container "resources" (dict "requests" $resources "limits" $resources) -}}
{{- $container = include "mainstem.merge" (list $container (pick (.Values.merge.container | default dict) "securityContext")) | fromYaml -}}
{{ include "mainstem.merge" (list $container (pick (.Values.merge.helperContainer | default dict) "resources" "securityContext")) }}
{{- end }}

{{- /* (list ROOT VARIABLES FILE...): a helper container that runs files of scripts/ as one script. */}}
{{- define "mainstem.scriptContainer" -}}
{{- $root := index . 0 -}}
{{ include "mainstem.helperContainer" $root }}
command:
  - bash
  - -euc
  - |
    set -o pipefail
    {{- range slice . 2 }}
    {{- $root.Files.Get (print "scripts/" .) | trim | nindent 4 }}
    {{- end }}
env:
  {{- range $name, $value := index . 1 }}
  - name: {{ $name }}
    {{- if kindIs "map" $value }}
    valueFrom: {fieldRef: {{ toJson $value }}}
    {{- else if $value }}
    value: {{ include "mainstem.text" $value | quote }}
    {{- end }}
  {{- end }}
{{- end }}

{{- /* Credentials for scripts/api.sh. Unlike an automatically mounted token, the broker's container does not get them. */}}
{{- define "mainstem.apiVolume" -}}
name: kubernetes-api
projected:
  sources:
    - serviceAccountToken: {path: token, expirationSeconds: 3600}
    - configMap: {name: kube-root-ca.crt}
{{- end }}

{{- /* (list ROOT KIND NAME ACCOUNT RULES ANNOTATIONS): a Role or ClusterRole, and its binding to a ServiceAccount. */}}
{{- define "mainstem.role" -}}
{{- $root := index . 0 -}}
{{- $kind := index . 1 -}}
{{- $name := index . 2 -}}
{{- $metadata := include "mainstem.metadata" (list $root $name (dict "annotations" (index . 5) "clusterScoped" (eq $kind "ClusterRole"))) -}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  {{- $metadata | nindent 2 }}
rules:
  {{- index . 4 | toYaml | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  {{- $metadata | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ index . 3 | quote }}
    namespace: {{ $root.Release.Namespace | quote }}
{{- end }}
