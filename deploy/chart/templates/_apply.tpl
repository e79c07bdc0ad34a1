{{- /* Non-empty if the release has the Job of apply.yaml. With `prune`, it also runs once the last resource has been removed. */}}
{{- define "mainstem.applies" -}}
{{- with .Values.apply }}{{ if or .resources .files .prune }}true{{ end }}{{ end -}}
{{- end }}

{{- /* The text of each resource file, by file name. An empty text stays, so that `--prune` refuses it. */}}
{{- define "mainstem.apply.files" -}}
{{- $files := dict -}}
{{- range $name, $content := .Values.apply.files -}}
  {{- if or $content (kindIs "string" $content) -}}
    {{- $_ := set $files (printf "files.%s.yaml" $name) (ternary $content (print (toYaml $content) "\n") (kindIs "string" $content)) -}}
  {{- end -}}
{{- end -}}
{{- if or .Values.apply.resources (not $files) -}}
  {{- $_ := set $files "resources.yaml" (print (toYaml (.Values.apply.resources | default dict)) "\n") -}}
{{- end -}}
{{ toJson $files }}
{{- end }}

{{- /* The Job's `user`, and the `secret` and `key` of its password. Fails if the Job could not log in. */}}
{{- define "mainstem.apply.login" -}}
{{- $apply := .Values.apply -}}
{{- $user := include "mainstem.text" (dig "user" "sys" $apply) -}}
{{- $login := dict "user" $user -}}
{{- range (.Values.config.auth).users -}}
  {{- if and (eq (include "mainstem.text" .name) $user) (include "mainstem.needsPassword" .) -}}
    {{- $login = dict "user" $user "secret" (include "mainstem.usersSecret" $) "key" $user -}}
  {{- end -}}
{{- end -}}
{{- with $apply.password -}}
  {{- $login = dict "user" $user "secret" (include "mainstem.text" .name) "key" .key -}}
{{- end -}}
{{- if and (not $login.secret) (or $user (not $apply.certificateSecret)) -}}
  {{- fail (printf "apply.user: the users Secret has no password for %q. Name an administrator from config.auth.users, or set apply.password. Without authentication, the admin API refuses other pods" $user) -}}
{{- end -}}
{{ toJson $login }}
{{- end }}

{{- /* The URLs of the admin API, which the Job tries in turn. Fails if it could not connect. */}}
{{- define "mainstem.apply.urls" -}}
{{- $name := include "mainstem.name" . -}}
{{- $console := (include "mainstem.clientPorts" . | fromYaml).console -}}
{{- $tls := (include "mainstem.config" . | fromYaml).console.tls | default dict -}}
{{- if not $console -}}
  {{- fail "apply requires the console port, which config.console turns off" -}}
{{- else if .Values.apply.url -}}
  {{- .Values.apply.url -}}
{{- else if and (or $tls.verify $tls.verify_and_map) (not .Values.apply.certificateSecret) -}}
  {{- fail "apply.certificateSecret is required, because the console port verifies client certificates" -}}
{{- else if and .Values.tls.clients.secret .Values.tls.clients.serverName -}}
  {{- fail "apply.url is required with tls.clients.serverName: the Job must reach the console port under a name in its certificate" -}}
{{- else if (include "mainstem.servicePorts" . | fromYaml).console -}}
  {{- printf "%s://%s.%s.svc:%v" $console.appProtocol $name .Release.Namespace $console.port -}}
{{- else -}}
  {{- range until (int .Values.replicas) -}}
    {{- printf "%s://%s-%d.%s:%v " $console.appProtocol $name . (include "mainstem.domain" $) $console.port -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{- /* The other arguments of `mainstem apply`. */}}
{{- define "mainstem.apply.arguments" -}}
{{- $apply := .Values.apply -}}
- {{ print "--account=" (include "mainstem.text" $apply.account | default "$G") | quote }}
- {{ print "--set=" (include "mainstem.text" $apply.set | default "helm") | quote }}
{{- range keys (include "mainstem.apply.files" . | fromJson) | sortAlpha }}
- --file=/etc/mainstem/apply/{{ . }}
{{- end }}
{{- with (include "mainstem.apply.login" . | fromJson) }}
{{- if .user }}
- {{ print "--user=" .user | quote }}
{{- end }}
{{- if .secret }}
- --password-file=/etc/mainstem/login/{{ .key }}
{{- end }}
{{- end }}
{{- if $apply.certificateSecret }}
- --tls-cert=/etc/mainstem/certificate/tls.crt
- --tls-key=/etc/mainstem/certificate/tls.key
{{- end }}
{{- if $apply.prune }}
- --prune
{{- end }}
{{- range $apply.takeOverFrom }}
- {{ print "--take-over-from=" (include "mainstem.text" .) | quote }}
{{- end }}
{{- if $apply.allowDataLoss }}
- --allow-data-loss
{{- end }}
{{- end }}

{{- /* The Job's Secret volumes, by their directory below /etc/mainstem. It gets neither the brokers' key nor other users' passwords. */}}
{{- define "mainstem.apply.volumes" -}}
apply: {secretName: {{ include "mainstem.name" . }}-apply}
{{- $login := include "mainstem.apply.login" . | fromJson }}
{{- with $login.secret }}
login: {secretName: {{ quote . }}, items: [{key: {{ quote $login.key }}, path: {{ quote $login.key }}}]}
{{- end }}
{{- with include "mainstem.tlsSecret" (list . "clients") }}
clients-tls: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}], optional: true}
{{- end }}
{{- with .Values.apply.certificateSecret }}
certificate: {secretName: {{ include "mainstem.text" . | quote }}}
{{- end }}
{{- range .Values.apply.secrets }}
secrets/{{ include "mainstem.text" . }}: {secretName: {{ include "mainstem.text" . | quote }}}
{{- end }}
{{- end }}
