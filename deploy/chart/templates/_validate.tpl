{{- /* Refuses the values that values.schema.json cannot. */}}
{{- define "mainstem.validate" -}}
{{- if include "mainstem.isOff" (.Values.config.nats).port -}}
  {{- fail "config.nats.port cannot be off: `mainstem cluster` and `helm test` need the NATS port" -}}
{{- end -}}
{{- if include "mainstem.isOff" (.Values.config.admin).port -}}
  {{- fail "config.admin.port cannot be off: probes need the monitoring port" -}}
{{- end -}}
{{- /* Helm reads `allow:` and `key: #` as null, which the broker could not tell from an omitted key. */ -}}
{{- with regexFind "\"(allow|key)\":null" (toJson (list .Values.config .Values.apply)) -}}
  {{- fail (printf "%s has no value in config or apply: write [] for an empty list, and put quotes around #" (trimSuffix ":null" .)) -}}
{{- end -}}
{{- if lt (sub .Values.terminationGracePeriodSeconds .Values.preStopSeconds) 12 -}}
  {{- fail "terminationGracePeriodSeconds must exceed preStopSeconds by at least 12: a node needs 2 seconds to drain and 10 to close its store" -}}
{{- end -}}
{{- with ((.Values.resources).limits).memory -}}
  {{- if lt (include "mainstem.mebibytes" . | int) 2 -}}
    {{- fail (printf "resources.limits.memory: %v is less than 2Mi; a number without a unit counts bytes" .) -}}
  {{- end -}}
{{- end -}}
{{- $config := include "mainstem.config" . | fromYaml -}}
{{- if and $config.admin.tls (not $config.nats.tls) -}}
  {{- fail "config.admin.tls requires a certificate: set tls.clients" -}}
{{- end -}}
{{- if and $config.admin.tls (or $config.nats.tls.verify $config.nats.tls.verify_and_map) -}}
  {{- fail "config.admin.tls: config.nats.tls.verify requires a client certificate, which probes cannot present" -}}
{{- end -}}
{{- if and ($config.auth).operator ($config.auth).users -}}
  {{- fail "config.auth.operator cannot be combined with users, and the chart has two by default: set config.auth.users to []" -}}
{{- end -}}
{{- include "mainstem.validate.ports" . -}}
{{- include "mainstem.validate.issuerSecrets" . -}}
{{- if (.Values.externalKafka).enabled }}{{ include "mainstem.validate.externalKafka" . }}{{ end -}}
{{- if .Values.persistence.enabled }}{{ include "mainstem.validate.volumeSize" . }}{{ end -}}
{{- end }}

{{- define "mainstem.validate.ports" -}}
{{- $owners := dict -}}
{{- range $name, $port := include "mainstem.podPorts" . | fromYaml -}}
  {{- $number := toString $port.port -}}
  {{- if not (regexMatch "^[1-9]" $number) -}}
    {{- fail (printf "config: the %s port is %s, but Services and probes require a fixed port number (to disable a protocol, set its `enabled` key to false)" $name $number) -}}
  {{- end -}}
  {{- with get $owners $number }}{{ fail (printf "config: %s and %s both use port %s" . $name $number) }}{{ end -}}
  {{- $_ := set $owners $number $name -}}
{{- end -}}
{{- $names := include "mainstem.clientPorts" . | fromYaml | keys | sortAlpha -}}
{{- range concat (.Values.service.excludePorts | default list) (keys (.Values.service.nodePorts | default dict)) -}}
  {{- if not (has . $names) }}{{ fail (printf "service: %q is not an open port; open ports: %s" . (join ", " $names)) }}{{ end -}}
{{- end -}}
{{- if and .Values.service.nodePorts (eq .Values.service.type "ClusterIP") -}}
  {{- fail "service.nodePorts requires service.type NodePort or LoadBalancer" -}}
{{- end -}}
{{- end }}

{{- define "mainstem.validate.issuerSecrets" -}}
{{- $issuers := dict -}}
{{- range (.Values.config.auth).issuers }}{{ $_ := set $issuers (include "mainstem.text" .name) . }}{{ end -}}
{{- range include "mainstem.issuerFiles" . | fromYaml -}}
  {{- $issuer := get $issuers .issuer -}}
  {{- if not $issuer }}{{ fail (printf "issuerSecrets: %q is not a name from config.auth.issuers" .issuer) }}{{ end -}}
  {{- range $key := list .setting (trimSuffix "_file" .setting) -}}
    {{- if get $issuer $key }}{{ fail (printf "issuerSecrets replaces %s of issuer %v: remove one of the two" $key $issuer.name) }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{- define "mainstem.validate.externalKafka" -}}
{{- $external := .Values.externalKafka -}}
{{- $kafka := (include "mainstem.config" . | fromYaml).kafka -}}
{{- if not $kafka.enabled -}}
  {{- fail "externalKafka requires Kafka, which config.kafka turns off" -}}
{{- end -}}
{{- if or $kafka.external.advertise ($kafka.external.tls).plaintext_port -}}
  {{- fail "externalKafka gives each broker one address: remove advertise and tls.plaintext_port from config.kafka.external" -}}
{{- end -}}
{{- if and .Values.tls.clients.issuer (not .Values.tls.clients.secret) (not $external.host) -}}
  {{- fail "externalKafka.host is required with tls.clients.issuer: the certificate must contain each broker's external name" -}}
{{- end -}}
{{- if and $external.host (not (contains "{index}" $external.host)) (ne (toString $external.type) "NodePort") (gt (int .Values.replicas) 1) -}}
  {{- fail "externalKafka.host must contain {index}: each broker has its own load balancer" -}}
{{- end -}}
{{- end }}

{{- /* Kubernetes would refuse the StatefulSet, but only after Helm has updated the other objects. */}}
{{- define "mainstem.validate.volumeSize" -}}
{{- range ((lookup "apps/v1" "StatefulSet" .Release.Namespace (include "mainstem.name" .)).spec).volumeClaimTemplates -}}
  {{- $size := .spec.resources.requests.storage -}}
  {{- if and (eq .metadata.name "data") (ne (include "mainstem.mebibytes" $size) (include "mainstem.mebibytes" $.Values.persistence.size)) -}}
    {{- fail (printf "persistence.size is %s in the installed StatefulSet. To grow it, resize the claims, run `kubectl --namespace %s delete statefulset %s --cascade=orphan`, and upgrade again" $size $.Release.Namespace (include "mainstem.name" $)) -}}
  {{- end -}}
{{- end -}}
{{- end }}
