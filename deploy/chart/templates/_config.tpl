{{- /* The client listeners that are top-level configuration sections, with their default ports. */}}
{{- define "mainstem.fronts" -}}
nats: {port: 4222}
mqtt: {port: 1883}
stomp: {port: 61613}
amqp: {port: 5672}
kafka: {port: 9092}
http: {port: 8090, http: true}
rest: {port: 8082, http: true}
registry: {port: 8081, http: true}
console: {port: 9080, http: true}
management: {port: 15672, http: true, optional: true}
{{- end }}

{{- /* Non-empty if a configuration has a leaf node port. */}}
{{- define "mainstem.hasLeafPort" -}}
{{- if regexMatch "^[0-9]" (toString (.leafnodes).port) }}true{{ end -}}
{{- end }}

{{- /* (list ROOT CONFIG): the fronts, and the leaf node listener if CONFIG has a port for it. */}}
{{- define "mainstem.listeners" -}}
{{ include "mainstem.fronts" (index . 0) }}
{{- if include "mainstem.hasLeafPort" (index . 1) }}
leafnodes: {}
{{- end }}
{{- end }}

{{- /* The broker's configuration file: `config`, completed with the chart's defaults. */}}
{{- define "mainstem.config" -}}
{{- $config := deepCopy .Values.config -}}
{{- include "mainstem.config.listeners" (list . $config) -}}
{{- include "mainstem.config.clientTls" (list . $config) -}}
{{- include "mainstem.config.telemetry" (list . $config) -}}
{{- include "mainstem.config.tieredStorage" (list . $config) -}}
{{- range $user := ($config.auth).users -}}
  {{- if include "mainstem.needsPassword" $user -}}
    {{- $_ := set $user "password_file" (print "/etc/mainstem/users/" (include "mainstem.text" $user.name)) -}}
  {{- end -}}
{{- end -}}
{{- range $issuer := ($config.auth).issuers -}}
  {{- range include "mainstem.issuerFiles" $ | fromYaml -}}
    {{- if eq .issuer (include "mainstem.text" $issuer.name) }}{{ $_ := set $issuer .setting (print .directory "/" .key) }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- $name := include "mainstem.name" . -}}
{{- $peers := list -}}
{{- range until (int .Values.replicas) -}}
  {{- $peers = append $peers (printf "%s-%d.%s:6222" $name . (include "mainstem.domain" $)) -}}
{{- end -}}
{{- $defaults := dict
  "data_dir" "/data"
  "drain_timeout" (printf "%ds" (sub .Values.terminationGracePeriodSeconds (add .Values.preStopSeconds 10)))
  "reload_interval" "30s"
  "admin" (dict "host" "0.0.0.0" "port" 8222)
  "cluster" (dict "name" $name "listen" "0.0.0.0:6222" "peers" $peers "founder" (first $peers))
-}}
{{- if include "mainstem.tlsSecret" (list . "nodes") -}}
  {{- $directory := "/etc/mainstem/nodes-tls/" -}}
  {{- $_ := set $defaults.cluster "tls" (dict
    "cert_file" (print $directory "tls.crt") "key_file" (print $directory "tls.key") "ca_file" (print $directory "ca.crt")
  ) -}}
{{- end -}}
{{- toYaml (mergeOverwrite $defaults $config) -}}
{{- end }}

{{- /* (list ROOT CONFIG): gives every listener in CONFIG its host and port. */}}
{{- define "mainstem.config.listeners" -}}
{{- $root := index . 0 -}}
{{- $config := index . 1 -}}
{{- $taken := regexFindAll "port\":[0-9]+" (toJson $config) -1 -}}
{{- range $name, $default := include "mainstem.fronts" $root | fromYaml -}}
  {{- $front := get $config $name | default dict -}}
  {{- if or $front (not $default.optional) -}}
    {{- /* The other templates read `enabled`, and expect a port number. */ -}}
    {{- if include "mainstem.isOff" $front.port -}}
      {{- $_ := set (unset $front "port") "enabled" false -}}
    {{- end -}}
    {{- range $nested := list "websocket" "external" -}}
      {{- if include "mainstem.isOff" (get $front $nested | default dict).port }}{{ $_ := unset $front $nested }}{{ end -}}
    {{- end -}}
    {{- with $front.websocket }}{{ $_ := merge . (dict "host" "0.0.0.0") }}{{ end -}}
    {{- $own := dict "host" "0.0.0.0" "port" $default.port -}}
    {{- if ne $name "nats" }}{{ $_ := set $own "enabled" true }}{{ end -}}
    {{- if $default.http -}}
      {{- /* An HTTP API stays off if the values give its default port to another listener. */ -}}
      {{- $isFree := not (has (printf "port\":%v" $default.port) $taken) -}}
      {{- $_ := set $own "enabled" (or (hasKey $front "port") (and $isFree (not $default.optional))) -}}
      {{- $hosts := $front.allowed_hosts | default (list (printf "%s.%s" (include "mainstem.name" $root) $root.Release.Namespace)) -}}
      {{- with and ($root.Values.ingress).enabled (get ($root.Values.ingress.hosts | default dict) $name) -}}
        {{- $hosts = append $hosts . -}}
      {{- end -}}
      {{- $_ := set $front "allowed_hosts" $hosts -}}
    {{- end -}}
    {{- $_ := set $config $name (mergeOverwrite $own $front) -}}
  {{- end -}}
{{- end -}}
{{- with $config.leafnodes -}}
  {{- if include "mainstem.hasLeafPort" $config }}{{ $_ := merge . (dict "host" "0.0.0.0") }}{{ end -}}
  {{- if and (include "mainstem.hasLeafPort" $config) (not .advertise) (not (hasKey . "no_advertise")) -}}
    {{- /* Leaves fail over through the Service: they cannot reach the pods' addresses. */ -}}
    {{- $_ := set . "no_advertise" true -}}
  {{- end -}}
{{- end -}}
{{- if or ($root.Values.externalKafka).enabled $config.kafka.external -}}
  {{- $own := dict "host" $config.kafka.host "port" 9094 -}}
  {{- /* The external listener is no less strict than the internal one, unless the values say so. */ -}}
  {{- with $config.kafka.tls }}{{ $_ := set $own "tls" (omit . "plaintext_port") }}{{ end -}}
  {{- $_ := set $config.kafka "external" (mergeOverwrite $own ($config.kafka.external | default dict)) -}}
{{- end -}}
{{- end }}

{{- /* (list ROOT CONFIG): gives every listener in CONFIG the certificate of tls.clients. */}}
{{- define "mainstem.config.clientTls" -}}
{{- $root := index . 0 -}}
{{- $config := index . 1 -}}
{{- $auth := $config.auth | default dict -}}
{{- $isAnonymous := or $auth.no_auth_user (not (or $auth.users $auth.users_file $auth.token $auth.issuers $auth.operator $auth.callout)) -}}
{{- $directory := "/etc/mainstem/clients-tls/" -}}
{{- if include "mainstem.tlsSecret" (list $root "clients") -}}
  {{- range $name, $default := include "mainstem.listeners" (list $root $config) | fromYaml -}}
    {{- $front := get $config $name | default dict -}}
    {{- range $listener := compact (list $front $front.websocket $front.external) -}}
      {{- $tls := dict "cert_file" (print $directory "tls.crt") "key_file" (print $directory "tls.key") -}}
      {{- /* If client certificates are the only authentication, the HTTP APIs that the chart enables require them too. */ -}}
      {{- if and $default.http $isAnonymous -}}
        {{- $_ := merge $tls (pick ($config.nats.tls | default dict) "verify" "verify_and_map" "ca_file" "pinned_certs") -}}
      {{- end -}}
      {{- $_ := mergeOverwrite $tls ($listener.tls | default dict) -}}
      {{- if or $tls.verify $tls.verify_and_map }}{{ $_ := merge $tls (dict "ca_file" (print $directory "ca.crt")) }}{{ end -}}
      {{- $_ := set $listener "tls" $tls -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{- /* The files of issuerSecrets by volume name, each with its `issuer`, `setting`, `secret`, `key` and `directory`. */}}
{{- define "mainstem.issuerFiles" -}}
{{- $files := dict -}}
{{- range $issuer, $sources := .Values.issuerSecrets -}}
  {{- range $kind, $source := $sources -}}
    {{- $directory := printf "/etc/mainstem/issuers/%s/%s" $issuer $kind -}}
    {{- /* An issuer's name need not be a valid volume name. */ -}}
    {{- $_ := set $files (print "issuer-" (sha256sum $directory | trunc 12)) (dict
      "issuer" $issuer "setting" (print (snakecase $kind) "_file") "directory" $directory
      "secret" (include "mainstem.text" $source.name) "key" $source.key
    ) -}}
  {{- end -}}
{{- end -}}
{{ toYaml $files }}
{{- end }}

{{- /* Non-empty if a user's password comes from the users Secret. */}}
{{- define "mainstem.needsPassword" -}}
{{- if not (or .password .password_file .nkey .certificate) -}}
{{- $name := include "mainstem.text" .name -}}
{{- if not (regexMatch "^[-._a-zA-Z0-9]+$" $name) -}}
{{- fail (printf "config.auth.users: %q is not a valid Secret key: give the user a password, password_file, nkey or certificate" $name) -}}
{{- end -}}
true
{{- end -}}
{{- end }}

{{- /*
The open client ports by name, each with `port`, `appProtocol`, `tls`, and the name of its `plaintext` counterpart if it has one.
A service mesh must not try to detect protocols: in NATS the server speaks first.
*/}}
{{- define "mainstem.clientPorts" -}}
{{- $config := include "mainstem.config" . | fromYaml -}}
{{- $ports := dict -}}
{{- range $section, $default := include "mainstem.listeners" (list . $config) | fromYaml -}}
  {{- $front := get $config $section | default dict -}}
  {{- $websocket := print $section "-websocket" | trimPrefix "nats-" -}}
  {{- range $name, $listener := dict $section $front $websocket $front.websocket "kafka-external" $front.external -}}
    {{- if and $listener (or $front.enabled (has $section (list "nats" "leafnodes"))) -}}
      {{- $protocol := ternary "http" "tcp" (or $default.http (eq $name $websocket)) -}}
      {{- $port := dict "port" (dig "port" 8080 $listener) "appProtocol" $protocol -}}
      {{- with $listener.tls -}}
        {{- $_ := mergeOverwrite $port (dict "tls" true "appProtocol" (replace "http" "https" $protocol)) -}}
        {{- if regexMatch "^[0-9]" (toString .plaintext_port) -}}
          {{- /* A port name has at most 15 characters. */ -}}
          {{- $plain := print ($name | replace "-websocket" "-ws" | replace "external" "ext" | replace "management" "mgmt") "-plain" -}}
          {{- $_ := set $ports $plain (dict "port" .plaintext_port "appProtocol" $protocol) -}}
          {{- $_ := set $port "plaintext" $plain -}}
        {{- end -}}
      {{- end -}}
      {{- $_ := set $ports $name $port -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{ toYaml $ports }}
{{- end }}

{{- /* The client ports that the client Service has. */}}
{{- define "mainstem.servicePorts" -}}
{{- $ports := include "mainstem.clientPorts" . | fromYaml -}}
{{- range .Values.service.excludePorts }}{{ $_ := unset $ports . }}{{ end -}}
{{ toYaml $ports }}
{{- end }}

{{- /* All ports of a broker pod. */}}
{{- define "mainstem.podPorts" -}}
{{- $admin := (include "mainstem.config" . | fromYaml).admin -}}
{{ include "mainstem.clientPorts" . }}
nodes: {port: 6222, appProtocol: tcp}
monitoring: {port: {{ toJson $admin.port }}, appProtocol: http{{ if $admin.tls }}s{{ end }}}
{{- end }}
