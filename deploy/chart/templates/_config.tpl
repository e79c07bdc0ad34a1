{{- /* The broker's file: what the chart sets, under what `config` says. Ports are read from here alone. */}}
{{- define "mainstem.config" -}}
{{- $name := include "mainstem.name" . -}}
{{- $folder := "/etc/mainstem" -}}
{{- $given := deepCopy .Values.config -}}
{{- $nats := $given.nats | default dict -}}
{{- $mqtt := $given.mqtt | default dict -}}
{{- $stomp := $given.stomp | default dict -}}
{{- $amqp := $given.amqp | default dict -}}
{{- $kafka := $given.kafka | default dict -}}
{{- $http := $given.http | default dict -}}
{{- $rest := $given.rest | default dict -}}
{{- $registry := $given.registry | default dict -}}
{{- if eq "off" (toString $nats.port) -}}
{{- fail "config.nats.port cannot be off: `mainstem cluster` and `helm test` need the NATS port" -}}
{{- end -}}
{{- if eq "off" (toString ($given.admin | default dict).port) -}}
{{- fail "config.admin.port cannot be off: probes need the monitoring port" -}}
{{- end -}}
{{- /* Beside the chart's `enabled: true`, the broker would read `port: off` as the default port. */ -}}
{{- range $front := list $nats $mqtt $stomp $amqp $kafka $http $rest $registry -}}
{{- if eq "off" (toString $front.port) -}}
{{- $_ := set (unset $front "port") "enabled" false -}}
{{- end -}}
{{- if eq "off" (toString ($front.websocket | default dict).port) -}}
{{- $_ := unset $front "websocket" -}}
{{- end -}}
{{- end -}}
{{- $peers := list -}}
{{- range $node := until (int .Values.replicas) -}}
{{- $peers = append $peers (printf "%s-%d.%s-nodes.%s.svc:6222" $name $node $name $.Release.Namespace) -}}
{{- end -}}
{{- $drain := sub (int .Values.terminationGracePeriodSeconds) (add (int .Values.preStopSeconds) 10) -}}
{{- if lt (int $drain) 2 -}}
{{- fail "terminationGracePeriodSeconds must exceed preStopSeconds by at least 12: a node needs 2 seconds to drain and 10 to close its store" -}}
{{- end -}}
{{- $config := dict
  "data_dir" "/data"
  "drain_timeout" (printf "%ds" $drain)
  "reload_interval" "30s"
  "nats" (dict "port" 4222)
  "mqtt" (dict "enabled" true "host" "0.0.0.0" "port" 1883)
  "stomp" (dict "enabled" true "host" "0.0.0.0" "port" 61613)
  "amqp" (dict "enabled" true "host" "0.0.0.0" "port" 5672)
  "kafka" (dict "enabled" true "host" "0.0.0.0" "port" 9092)
  "admin" (dict "host" "0.0.0.0" "port" 8222)
  "cluster" (dict "name" $name "listen" "0.0.0.0:6222" "peers" $peers "founder" (first $peers))
-}}
{{- /* An HTTP API stays off if the values give its default port to another listener. */ -}}
{{- $admin := $given.admin | default dict -}}
{{- $taken := list (toString $admin.metrics_port) -}}
{{- range $front := list $admin $nats $mqtt $stomp $amqp $kafka $http $rest $registry -}}
{{- $taken = concat $taken (list (toString $front.port) (toString ($front.websocket | default dict).port)) -}}
{{- end -}}
{{- range $api, $port := dict "http" 8090 "rest" 8082 "registry" 8081 -}}
{{- $enabled := or (hasKey (get $given $api | default dict) "port") (not (has (toString $port) $taken)) -}}
{{- $hosts := list (printf "%s.%s" $name $.Release.Namespace) -}}
{{- $_ := set $config $api (dict "enabled" $enabled "host" "0.0.0.0" "port" $port "allowed_hosts" $hosts) -}}
{{- end -}}
{{- with (.Values.resources.limits | default dict).memory -}}
{{- $_ := set $config "streams" (dict "max_memory" (printf "%dMiB" (div (include "mainstem.mebibytes" . | int64) 2))) -}}
{{- end -}}
{{- if include "mainstem.tlsSecret" (list . "clients") -}}
{{- $files := dict "cert_file" (print $folder "/clients-tls/tls.crt") "key_file" (print $folder "/clients-tls/tls.key") -}}
{{- range $front := list $nats $mqtt $stomp $amqp $kafka $http $rest $registry -}}
{{- $checks := $front.tls | default dict -}}
{{- $tls := deepCopy $files -}}
{{- if or $checks.verify $checks.verify_and_map -}}
{{- $_ := set $tls "ca_file" (print $folder "/clients-tls/ca.crt") -}}
{{- end -}}
{{- $_ := set $front "tls" (merge $checks $tls) -}}
{{- with $front.websocket -}}
{{- $_ := set . "tls" (merge (.tls | default dict) $files) -}}
{{- end -}}
{{- end -}}
{{- $_ := set $given "nats" $nats -}}
{{- $_ := set $given "mqtt" $mqtt -}}
{{- $_ := set $given "stomp" $stomp -}}
{{- $_ := set $given "amqp" $amqp -}}
{{- $_ := set $given "kafka" $kafka -}}
{{- $_ := set $given "http" $http -}}
{{- $_ := set $given "rest" $rest -}}
{{- $_ := set $given "registry" $registry -}}
{{- end -}}
{{- if include "mainstem.tlsSecret" (list . "nodes") -}}
{{- $_ := set $config.cluster "tls" (dict "cert_file" (print $folder "/nodes-tls/tls.crt") "key_file" (print $folder "/nodes-tls/tls.key") "ca_file" (print $folder "/nodes-tls/ca.crt")) -}}
{{- end -}}
{{- range $user := ($given.auth | default dict).users -}}
{{- if eq "true" (include "mainstem.needsPassword" $user) -}}
{{- $_ := set $user "password_file" (print $folder "/users/" $user.name) -}}
{{- end -}}
{{- end -}}
{{- toYaml (mergeOverwrite $config $given) -}}
{{- end }}

{{- define "mainstem.needsPassword" -}}
{{- if not (or .password .password_file .nkey .certificate) -}}
{{- if not (regexMatch "^[-._a-zA-Z0-9]+$" (.name | default "")) -}}
{{- fail (printf "config.auth.users: %q is not a valid Secret key: give the user a password, password_file, nkey or certificate" (.name | default "")) -}}
{{- end -}}
true
{{- end -}}
{{- end }}

{{- /* Its ports for clients, by name. */}}
{{- define "mainstem.clientPorts" -}}
{{- $config := include "mainstem.config" . | fromYaml -}}
nats: {{ $config.nats.port }}
{{- with $config.nats.websocket }}
websocket: {{ .port | default 8080 }}
{{- end }}
{{- if $config.mqtt.enabled }}
mqtt: {{ $config.mqtt.port }}
{{- with $config.mqtt.websocket }}
mqtt-websocket: {{ .port | default 8080 }}
{{- end }}
{{- end }}
{{- if $config.stomp.enabled }}
stomp: {{ $config.stomp.port }}
{{- with $config.stomp.websocket }}
stomp-websocket: {{ .port | default 8080 }}
{{- end }}
{{- end }}
{{- if $config.amqp.enabled }}
amqp: {{ $config.amqp.port }}
{{- end }}
{{- if $config.kafka.enabled }}
kafka: {{ $config.kafka.port }}
{{- end }}
{{- range $api, $front := pick $config "http" "rest" "registry" }}
{{- if $front.enabled }}
{{ $api }}: {{ $front.port }}
{{- end }}
{{- end }}
{{- end }}
