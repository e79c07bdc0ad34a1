{{- /* Non-empty if a broker's external Kafka address is known only from its Service. */}}
{{- define "mainstem.discoversAddress" -}}
{{- with .Values.externalKafka -}}
{{- if and .enabled (or (not .host) (eq (toString .type) "NodePort")) }}true{{ end -}}
{{- end -}}
{{- end }}

{{- /* Non-empty if the pods have the init container that runs scripts/discover.sh. */}}
{{- define "mainstem.discovers" -}}
{{- if or (include "mainstem.discoversAddress" .) (.Values.zone).nodeLabel }}true{{ end -}}
{{- end }}

{{- define "mainstem.env" -}}
{{- $config := include "mainstem.config" . | fromYaml -}}
{{- $host := print "$(BROKER_POD)." (include "mainstem.domain" .) -}}
- name: BROKER_POD
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: MAINSTEM_SERVER_NAME
  value: $(BROKER_POD)
- name: MAINSTEM_CLUSTER_ADVERTISE
  value: {{ $host }}:6222
{{- with include "mainstem.clusterSecret" . }}
- name: MAINSTEM_CLUSTER_SECRET
  valueFrom: {secretKeyRef: {{ toJson (dict "name" . "key" "secret") }}}
{{- end }}
{{- if not $config.cluster.zone }}
# Kubernetes 1.35 and newer copy this label from the node. Without it, the variable is empty.
- name: MAINSTEM_CLUSTER_ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- end }}
{{- if and $config.kafka.enabled (not $config.kafka.advertise) }}
# Kafka clients cache broker addresses. A pod keeps its DNS name when it is replaced, but not its IP address.
- name: MAINSTEM_KAFKA_ADVERTISE
  value: {{ $host }}
{{- end }}
{{- if and (.Values.externalKafka).enabled (not (include "mainstem.discoversAddress" .)) }}
- name: BROKER_INDEX
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
- name: MAINSTEM_KAFKA_EXTERNAL_ADVERTISE
  value: {{ replace "{index}" "$(BROKER_INDEX)" .Values.externalKafka.host | quote }}
{{- end }}
{{- with (.Values.tieredStorageSecrets).accessKeyId }}
- name: BUCKET_ACCESS_KEY_ID
  valueFrom: {secretKeyRef: {{ toJson (dict "name" (include "mainstem.text" .name) "key" .key) }}}
{{- end }}
# For `kubectl exec ... -- mainstem ...`.
- name: NATS_URL
{{- if include "mainstem.tlsSecret" (list . "clients") }}
  value: tls://{{ .Values.tls.clients.serverName | default $host }}:{{ $config.nats.port }}
- name: NATS_CA_IF_PRESENT
  value: /etc/mainstem/clients-tls/ca.crt
{{- else }}
  value: nats://127.0.0.1:{{ $config.nats.port }}
{{- end }}
{{- end }}

{{- /* The single keys of existing Secrets that are mounted, by volume name. */}}
{{- define "mainstem.secretFiles" -}}
{{ merge (include "mainstem.issuerFiles" . | fromYaml) (include "mainstem.telemetryFiles" . | fromYaml) (include "mainstem.tieredStorageFiles" . | fromYaml) | toYaml }}
{{- end }}

{{- define "mainstem.container" -}}
{{- $config := include "mainstem.config" . | fromYaml -}}
{{- $monitoring := dict "port" "monitoring" "scheme" (ternary "HTTPS" "HTTP" (eq true $config.admin.tls)) -}}
{{- $path := $config.admin.base_path | default "" -}}
{{- $command := list "mainstem" "serve" "--config" "/etc/mainstem/config/mainstem.yaml" -}}
{{- if include "mainstem.discovers" . -}}
{{- $command = concat (list "bash" "-ec" "source /run/discovered/env; exec \"$@\"" "bash") $command -}}
{{- end -}}
name: mainstem
{{ include "mainstem.commonContainer" . }}
command: {{ toJson $command }}
env:
  {{- include "mainstem.env" . | nindent 2 }}
ports:
  {{- range $name, $port := include "mainstem.podPorts" . | fromYaml }}
  - name: {{ $name }}
    containerPort: {{ $port.port }}
  {{- end }}
# The port is there as soon as the store is open, which may take its time after a crash: an hour at most.
startupProbe:
  httpGet: {{ toJson (merge (dict "path" (print $path "/livez")) $monitoring) }}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 1800
# Clients are served, and the replicas have what they missed before the start. A quorum that is lost later changes nothing.
readinessProbe:
  httpGet: {{ toJson (merge (dict "path" (print $path "/readyz")) $monitoring) }}
  periodSeconds: 5
  timeoutSeconds: 5
# Its threads answer. A minute without an answer is no high load any more.
livenessProbe:
  httpGet: {{ toJson (merge (dict "path" (print $path "/livez")) $monitoring) }}
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 6
# Nobody is sent here any more when the broker hears of the end. Then it drains by itself.
lifecycle:
  preStop:
    sleep:
      seconds: {{ .Values.preStopSeconds }}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
volumeMounts:
  - name: data
    mountPath: /data
  - name: config
    mountPath: /etc/mainstem/config
    readOnly: true
  - name: users
    mountPath: /etc/mainstem/users
    readOnly: true
  {{- range $index, $secret := .Values.leafSecrets }}
  - name: leaf-{{ $index }}
    mountPath: /etc/mainstem/leaf/{{ include "mainstem.text" $secret }}
    readOnly: true
  {{- end }}
  {{- range $volume, $file := include "mainstem.secretFiles" . | fromYaml }}
  - name: {{ $volume }}
    mountPath: {{ quote $file.directory }}
    readOnly: true
  {{- end }}
  {{- range $side := list "clients" "nodes" }}
  {{- if include "mainstem.tlsSecret" (list $ $side) }}
  - name: {{ $side }}-tls
    mountPath: /etc/mainstem/{{ $side }}-tls
    readOnly: true
  {{- end }}
  {{- end }}
  {{- if include "mainstem.discovers" . }}
  - name: discovered
    mountPath: /run/discovered
    readOnly: true
  {{- end }}
{{- end }}

{{- define "mainstem.discoverContainer" -}}
{{- $variables := dict
  "NAMESPACE" .Release.Namespace
  "POD" (dict "fieldPath" "metadata.name")
  "NODE" (dict "fieldPath" "spec.nodeName")
  "NODE_IP" (dict "fieldPath" "status.hostIP")
  "ZONE_LABEL" (.Values.zone).nodeLabel
  "DISCOVER_ADDRESS" (include "mainstem.discoversAddress" .)
  "EXTERNAL_HOST" (.Values.externalKafka).host
-}}
name: discover
{{ include "mainstem.scriptContainer" (list . $variables "api.sh" "discover.sh") }}
volumeMounts:
  - name: kubernetes-api
    mountPath: /run/kubernetes-api
    readOnly: true
  - name: discovered
    mountPath: /run/discovered
{{- end }}

{{- define "mainstem.podSpec" -}}
{{- $name := include "mainstem.name" . -}}
{{- $selector := dict "matchLabels" (include "mainstem.selector" . | fromYaml) -}}
{{ include "mainstem.commonPodSpec" . }}
serviceAccountName: {{ include "mainstem.serviceAccount" . | quote }}
terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
{{- with .Values.tls.clients.serverName }}
# Commands in the pod reach their own broker under a name that its certificate contains.
hostAliases:
  - ip: 127.0.0.1
    hostnames: [{{ quote . }}]
{{- end }}
{{- $hosts := dict "labelSelector" $selector "topologyKey" "kubernetes.io/hostname" }}
{{- if eq (toString .Values.spread.hosts) "required" }}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: {{ toJson (list $hosts) }}
{{- else if eq (toString .Values.spread.hosts) "preferred" }}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution: {{ toJson (list (dict "weight" 100 "podAffinityTerm" $hosts)) }}
{{- end }}
{{- if not (include "mainstem.isOff" .Values.spread.zones) }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: {{ (.Values.zone).nodeLabel | default "topology.kubernetes.io/zone" | quote }}
    whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.spread.zones "required") }}
    labelSelector: {{ toJson $selector }}
{{- end }}
{{- if include "mainstem.discovers" . }}
initContainers:
  - {{- include "mainstem.discoverContainer" . | nindent 4 }}
{{- end }}
containers:
  - {{- include "mainstem.merge" (list (include "mainstem.container" . | fromYaml) .Values.merge.container) | nindent 4 }}
volumes:
  - name: config
    secret:
      secretName: {{ $name }}-config
  - name: users
    secret:
      secretName: {{ include "mainstem.usersSecret" . | quote }}
  {{- range $index, $secret := .Values.leafSecrets }}
  - name: leaf-{{ $index }}
    secret:
      secretName: {{ include "mainstem.text" $secret | quote }}
  {{- end }}
  {{- range $volume, $file := include "mainstem.secretFiles" . | fromYaml }}
  - name: {{ $volume }}
    secret:
      secretName: {{ quote $file.secret }}
      items: {{ toJson (list (dict "key" $file.key "path" $file.key)) }}
  {{- end }}
  {{- range $side := list "clients" "nodes" }}
  {{- with include "mainstem.tlsSecret" (list $ $side) }}
  - name: {{ $side }}-tls
    secret:
      secretName: {{ quote . }}
  {{- end }}
  {{- end }}
  {{- if include "mainstem.discovers" . }}
  - {{- include "mainstem.apiVolume" . | nindent 4 }}
  - name: discovered
    emptyDir: {}
  {{- end }}
  {{- if not .Values.persistence.enabled }}
  - name: data
    emptyDir: {}
  {{- end }}
{{- end }}

{{- /* Covers what a broker reads only at startup: not users, peers, telemetry or leaf remotes, but its external address and the size of its volume. */}}
{{- define "mainstem.checksum" -}}
{{- $config := include "mainstem.config" . | fromYaml -}}
{{- $_ := unset $config.cluster "peers" -}}
{{- $_ := unset $config "telemetry" -}}
{{- $leafnodes := omit ($config.leafnodes | default dict) "remotes" "users" -}}
{{- $_ := unset $config "leafnodes" -}}
{{- with $leafnodes }}{{ $_ := set $config "leafnodes" . }}{{ end -}}
{{- with ($config.auth).operator }}{{ $_ := set $config "operator" (pick . "resolver") }}{{ end -}}
{{- $_ := set $config "auth" (pick ($config.auth | default dict) "system_account") -}}
{{- $external := and (.Values.externalKafka).enabled (pick .Values.externalKafka "type" "firstNodePort") | default dict -}}
{{- list $config $external (include "mainstem.mebibytes" .Values.persistence.size) | toYaml | sha256sum -}}
{{- end }}

{{- define "mainstem.podTemplate" -}}
{{- /* A native sidecar starts before the init container and outlives the broker's drain. */ -}}
{{- $annotations := dict "checksum/config" (include "mainstem.checksum" .) "sidecar.istio.io/nativeSidecar" "true" -}}
{{- $metadata := dict
  "labels" (merge (include "mainstem.selector" . | fromYaml) (.Values.commonLabels | default dict))
  "annotations" (merge $annotations (.Values.commonAnnotations | default dict))
-}}
{{- $metadata = include "mainstem.merge" (list $metadata .Values.merge.podMetadata) | fromYaml -}}
{{- range list "labels" "annotations" -}}
{{- $_ := set $metadata . (include "mainstem.textMap" (list (get $metadata .)) | fromYaml) -}}
{{- end -}}
{{- $spec := include "mainstem.merge" (list (include "mainstem.podSpec" . | fromYaml) .Values.merge.podSpec) | fromYaml -}}
{{- /* Tells the upgrade guard which pods an upgrade replaces. */ -}}
{{- $_ := set $metadata.annotations "checksum/pod" (list $metadata $spec (.Values.merge.statefulSet).template | toYaml | sha256sum) -}}
{{ toYaml (dict "metadata" $metadata "spec" $spec) }}
{{- end }}
