{{- /*
With Parallel pod management, a rollout stops the highest-numbered pod even if a lower one is down. The policy is immutable, and
OrderedReady could not restart a cluster, so this hook delays the upgrade. It needs only namespaced permissions.
*/}}
{{- $guard := .Values.upgradeGuard | default dict }}
{{- $isManual := ne "RollingUpdate" (include "mainstem.updateStrategy" .) }}
{{- if and (dig "hook" true $guard) (gt (int .Values.replicas) 1) (not $isManual) }}
{{- $name := print (include "mainstem.name" .) "-upgrade-guard" }}
{{- $timeout := dig "timeoutSeconds" 240 $guard | int }}
{{- $hook := dict
  "helm.sh/hook" "pre-upgrade,pre-rollback"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
}}
{{- $earlier := merge (dict "helm.sh/hook-weight" "-1") $hook }}
{{- $selector := list }}
{{- range $label, $value := include "mainstem.selector" . | fromYaml }}
{{- $selector = append $selector (print $label "=" $value) }}
{{- end }}
{{- $variables := dict
  "NAMESPACE" .Release.Namespace
  "NAME" (include "mainstem.name" .)
  "SELECTOR" (join "," $selector)
  "REPLICAS" .Values.replicas
  "CHECKSUM" (get (include "mainstem.podTemplate" . | fromYaml).metadata.annotations "checksum/pod")
  "TIMEOUT" $timeout
}}
{{- $rules := list
  (dict "apiGroups" (list "") "resources" (list "pods") "verbs" (list "list"))
  (dict "apiGroups" (list "apps") "resources" (list "statefulsets") "verbs" (list "list"))
}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "mainstem.metadata" (list . $name (dict "annotations" $earlier)) | nindent 2 }}
automountServiceAccountToken: false
{{- /* An existing ServiceAccount may be what holds the credentials for the image. */}}
{{- with and .Values.serviceAccount.name (lookup "v1" "ServiceAccount" .Release.Namespace (include "mainstem.serviceAccount" .)).imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{ include "mainstem.role" (list . "Role" $name $name $rules $earlier) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "mainstem.metadata" (list . $name (dict "annotations" $hook)) | nindent 2 }}
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- $labels := include "mainstem.hookSelector" (list . "upgrade-guard") | fromYaml }}
        {{- include "mainstem.textMap" (list .Values.commonLabels $labels (dict "sidecar.istio.io/inject" "false")) | nindent 8 }}
      annotations:
        {{- include "mainstem.textMap" (list .Values.commonAnnotations (dict "linkerd.io/inject" "disabled")) | nindent 8 }}
    spec:
      {{- include "mainstem.hookPodSpec" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      containers:
        - name: guard
          {{- include "mainstem.scriptContainer" (list . $variables "api.sh" "upgrade-guard.sh") | nindent 10 }}
          volumeMounts:
            - name: kubernetes-api
              mountPath: /run/kubernetes-api
              readOnly: true
      volumes:
        - {{- include "mainstem.apiVolume" . | nindent 10 }}
{{- end }}
