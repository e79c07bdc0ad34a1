{{- if include "mainstem.applies" . }}
{{- $name := print (include "mainstem.name" .) "-apply" }}
{{- $timeout := .Values.apply.timeoutSeconds | default 270 | int }}
{{- $volumes := include "mainstem.apply.volumes" . | fromYaml }}
{{- $directories := keys $volumes | sortAlpha }}
{{- /* The Job stays after a success too, because its log lists the changes. */}}
{{- $hook := dict
  "helm.sh/hook" "post-install,post-upgrade,post-rollback"
  "helm.sh/hook-delete-policy" "before-hook-creation"
  "helm.sh/hook-output-log-policy" "hook-failed"
}}
# A Secret, because resource files can contain password hashes.
apiVersion: v1
kind: Secret
metadata:
  {{- include "mainstem.metadata" (list . $name) | nindent 2 }}
data:
  {{- range $file, $text := include "mainstem.apply.files" . | fromJson }}
  {{ $file }}: {{ b64enc $text | quote }}
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "mainstem.metadata" (list . $name (dict "annotations" $hook)) | nindent 2 }}
spec:
  # The script retries by itself. Only an evicted pod is replaced.
  backoffLimit: 0
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions: [{type: DisruptionTarget, status: "True"}]
  # A pod that waits for a missing Secret must not apply this revision much later.
  activeDeadlineSeconds: {{ add $timeout 300 }}
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- $labels := include "mainstem.clientHookLabels" (list . "apply") | fromYaml }}
        {{- include "mainstem.textMap" (list .Values.commonLabels $labels) | nindent 8 }}
      annotations:
        {{- /* Only a native sidecar lets a Job finish in a mesh. */}}
        {{- $sidecars := dict "sidecar.istio.io/nativeSidecar" "true" "config.alpha.linkerd.io/proxy-enable-native-sidecar" "true" }}
        {{- include "mainstem.textMap" (list .Values.commonAnnotations $sidecars) | nindent 8 }}
    spec:
      {{- include "mainstem.hookPodSpec" . | nindent 6 }}
      serviceAccountName: {{ include "mainstem.serviceAccount" . | quote }}
      containers:
        - name: apply
          {{- $variables := dict "URLS" (include "mainstem.apply.urls" .) "TIMEOUT" $timeout "NATS_CA_IF_PRESENT" "/etc/mainstem/clients-tls/ca.crt" }}
          {{- include "mainstem.scriptContainer" (list . $variables "apply.sh") | nindent 10 }}
          args:
            - apply.sh
            {{- include "mainstem.apply.arguments" . | nindent 12 }}
          volumeMounts:
            {{- range $index, $directory := $directories }}
            - name: secret-{{ $index }}
              mountPath: /etc/mainstem/{{ $directory }}
              readOnly: true
            {{- end }}
      volumes:
        {{- range $index, $directory := $directories }}
        - name: secret-{{ $index }}
          secret: {{ get $volumes $directory | toJson }}
        {{- end }}
{{- end }}
