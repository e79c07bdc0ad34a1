{{- /* The `env` with which a client may list streams. Empty if the values hold no credentials that are sure to allow it. */}}
{{- define "mainstem.testLogin" }}
{{- $config := include "mainstem.config" . | fromYaml }}
{{- $auth := $config.auth | default dict }}
{{- $login := dict }}
{{- if not (or $auth.users $auth.users_file $auth.token $auth.issuers $auth.operator $auth.callout) }}
  {{- $login = dict "env" list }}
{{- end }}
{{- range reverse ($auth.users | default list) }}
  {{- $name := include "mainstem.text" .name }}
  {{- $isSystem := has (toString .account) (list "$SYS" (toString ($auth.system_account | default "$SYS"))) }}
  {{- $isInSecret := eq (toString .password_file) (print "/etc/mainstem/users/" $name) }}
  {{- if and $isInSecret (not (or $isSystem .permissions .allowed_connection_types $auth.callout)) }}
    {{- $password := dict "secretKeyRef" (dict "name" (include "mainstem.usersSecret" $) "key" $name) }}
    {{- $login = dict "env" (list (dict "name" "NATS_USER" "value" $name) (dict "name" "NATS_PASSWORD" "valueFrom" $password)) }}
  {{- end }}
{{- end }}
{{- $streams := $config.streams | default dict }}
{{- $hasStreams := and (dig "enabled" true $streams) (dig "others_enabled" true $streams) (not $streams.accounts) }}
{{- /* An existing Secret may hold password hashes, or a certificate without the Service's name. */}}
{{- $isGenerated := or (not $login.env) (not .Values.usersSecret) }}
{{- $tls := $config.nats.tls | default dict }}
{{- $isIssued := and .Values.tls.clients.issuer (not .Values.tls.clients.secret) (not ((.Values.config.nats).tls).cert_file) }}
{{- $canConnect := or (not $tls) (and $isIssued (not (or $tls.verify $tls.verify_and_map $tls.pinned_certs $tls.handshake_first))) }}
{{- if and $hasStreams $isGenerated $canConnect (include "mainstem.servicePorts" . | fromYaml).nats }}
{{- toYaml $login }}
{{- end }}
{{- end }}

{{- $name := include "mainstem.name" . }}
{{- $config := include "mainstem.config" . | fromYaml }}
{{- $login := include "mainstem.testLogin" . | fromYaml }}
{{- $monitoring := (include "mainstem.podPorts" . | fromYaml).monitoring }}
{{- $urls := list }}
{{- range until (int .Values.replicas) }}
{{- $host := printf "%s-%d.%s" $name . (include "mainstem.domain" $) }}
{{- $urls = append $urls (printf "%s://%s:%v%s" $monitoring.appProtocol $host $monitoring.port ($config.admin.base_path | default "")) }}
{{- end }}
{{- /* The pod stays for `helm test --logs`. Only a native sidecar lets it finish in a mesh. */}}
{{- $annotations := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" "sidecar.istio.io/nativeSidecar" "true" }}
{{- $labels := include "mainstem.clientHookLabels" (list . "test") | fromYaml }}
apiVersion: v1
kind: Pod
metadata:
  {{- include "mainstem.metadata" (list . (print $name "-test") (dict "labels" $labels "annotations" $annotations)) | nindent 2 }}
spec:
  {{- include "mainstem.hookPodSpec" . | nindent 2 }}
  serviceAccountName: {{ include "mainstem.serviceAccount" . | quote }}
  initContainers:
    - name: health
      {{- include "mainstem.scriptContainer" (list . (dict "URLS" (join " " $urls)) "health.sh") | nindent 6 }}
  containers:
    - name: client
      {{- include "mainstem.helperContainer" . | nindent 6 }}
      {{- if not $login }}
      # The chart cannot log in, so the health check is the whole test.
      command: [mainstem, version]
      {{- else }}
      command: [mainstem, stream, ls, --timeout, 30s]
      env:
        - name: NATS_URL
          value: {{ ternary "nats" "tls" (empty $config.nats.tls) }}://{{ $name }}.{{ .Release.Namespace }}.svc:{{ $config.nats.port }}
        {{- with $login.env }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- if $config.nats.tls }}
        - name: NATS_CA_IF_PRESENT
          value: /tls/ca.crt
      volumeMounts:
        - name: tls
          mountPath: /tls
          readOnly: true
  volumes:
    - name: tls
      secret:
        secretName: {{ include "mainstem.tlsSecret" (list . "clients") }}
        items: [{key: ca.crt, path: ca.crt}]
        optional: true
      {{- end }}
      {{- end }}
