{{- define "mainstem.container" -}}
{{- $config := include "mainstem.config" . | fromYaml -}}
{{- $name := include "mainstem.name" . -}}
{{- $monitoring := dict "port" "monitoring" "scheme" (ternary "HTTPS" "HTTP" (eq true $config.admin.tls)) -}}
{{- $path := $config.admin.base_path | default "" -}}
name: mainstem
image: {{ include "mainstem.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [mainstem, serve, --config, /etc/mainstem/config/mainstem.yaml]
env:
  - name: MAINSTEM_SERVER_NAME
    valueFrom:
      fieldRef:
        fieldPath: metadata.name
  - name: MAINSTEM_CLUSTER_ADVERTISE
    value: $(MAINSTEM_SERVER_NAME).{{ $name }}-nodes.{{ .Release.Namespace }}.svc:6222
  {{- $advertised := $config.kafka.advertise }}
  {{- range (.Values.merge.container | default dict).env }}
  {{- $advertised = or $advertised (eq .name "MAINSTEM_KAFKA_ADVERTISE") }}
  {{- end }}
  {{- if and $config.kafka.enabled (not $advertised) }}
  # Kafka clients cache broker addresses. A pod keeps its DNS name when it is replaced, but not its IP address.
  - name: MAINSTEM_KAFKA_ADVERTISE
    value: $(MAINSTEM_SERVER_NAME).{{ $name }}-nodes.{{ .Release.Namespace }}.svc
  {{- end }}
  {{- if include "mainstem.tlsSecret" (list . "clients") }}
  # For `kubectl exec ... -- mainstem ...`: the certificate is good for this name, not for 127.0.0.1.
  - name: NATS_URL
    value: tls://$(MAINSTEM_SERVER_NAME).{{ $name }}-nodes.{{ .Release.Namespace }}.svc:{{ $config.nats.port }}
  - name: NATS_CA
    value: /etc/mainstem/clients-tls/ca.crt
  {{- end }}
ports:
  {{- range $port, $number := include "mainstem.clientPorts" . | fromYaml }}
  - name: {{ $port }}
    containerPort: {{ $number }}
  {{- end }}
  - name: nodes
    containerPort: 6222
  - name: monitoring
    containerPort: {{ $config.admin.port }}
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
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
volumeMounts:
  - name: data
    mountPath: /data
  - name: config
    mountPath: /etc/mainstem/config
    readOnly: true
  - name: users
    mountPath: /etc/mainstem/users
    readOnly: true
  {{- range $side := list "clients" "nodes" }}
  {{- if include "mainstem.tlsSecret" (list $ $side) }}
  - name: {{ $side }}-tls
    mountPath: /etc/mainstem/{{ $side }}-tls
    readOnly: true
  {{- end }}
  {{- end }}
{{- end }}

{{- define "mainstem.podSpec" -}}
{{- $name := include "mainstem.name" . -}}
{{- $selector := dict "matchLabels" (include "mainstem.selector" . | fromYaml) -}}
serviceAccountName: {{ .Values.serviceAccount.name | default $name }}
automountServiceAccountToken: false
# Variables of Services would look like the broker's own.
enableServiceLinks: false
terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- $hosts := dict "labelSelector" $selector "topologyKey" "kubernetes.io/hostname" }}
{{- if eq .Values.spread.hosts "required" }}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: {{ toJson (list $hosts) }}
{{- else if eq .Values.spread.hosts "preferred" }}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution: {{ toJson (list (dict "weight" 100 "podAffinityTerm" $hosts)) }}
{{- end }}
{{- if ne .Values.spread.zones "off" }}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.spread.zones "required") }}
    labelSelector: {{ toJson $selector }}
{{- end }}
containers:
  - {{- include "mainstem.merge" (list (include "mainstem.container" . | fromYaml) .Values.merge.container) | nindent 4 }}
volumes:
  - name: config
    secret:
      secretName: {{ $name }}-config
  - name: users
    secret:
      secretName: {{ include "mainstem.usersSecret" . }}
  {{- range $side := list "clients" "nodes" }}
  {{- with include "mainstem.tlsSecret" (list $ $side) }}
  - name: {{ $side }}-tls
    secret:
      secretName: {{ . }}
  {{- end }}
  {{- end }}
  {{- if not .Values.persistence.enabled }}
  - name: data
    emptyDir: {}
  {{- end }}
{{- end }}

{{- /* What pods are replaced for. Users are taken over while the broker runs, and its peers it knows by itself. */}}
{{- define "mainstem.checksum" -}}
{{- $config := include "mainstem.config" . | fromYaml -}}
{{- $_ := unset $config.cluster "peers" -}}
{{- $_ := set $config "auth" (pick ($config.auth | default dict) "system_account") -}}
{{- toYaml $config | sha256sum -}}
{{- end }}
