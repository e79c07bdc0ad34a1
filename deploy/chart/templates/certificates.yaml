{{- $name := include "mainstem.name" . }}
{{- $nodes := print "*." (include "mainstem.domain" .) }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $domain := .Values.clusterDomain | default "cluster.local" }}
{{- $clients := list $name $service (print $service ".svc") (print $service ".svc." $domain) $nodes (print $nodes "." $domain) }}
{{- $clients = concat $clients (.Values.tls.clients.hosts | default list) (list .Values.tls.clients.serverName) }}
{{- with and (.Values.externalKafka).enabled .Values.externalKafka.host }}
{{- range $index := until (int $.Values.replicas) }}
{{- $clients = append $clients (replace "{index}" (toString $index) $.Values.externalKafka.host) }}
{{- end }}
{{- end }}
{{- with (.Values.config.leafnodes).advertise }}
{{- $clients = append $clients (regexReplaceAll `^\[(.*)\].*$|^([^:]*):[0-9]+$` (toString .) "${1}${2}") }}
{{- end }}
{{- $hosts := dict "clients" ($clients | compact | uniq) "nodes" (list $nodes) }}
{{- range $side, $names := $hosts }}
{{- $tls := index $.Values.tls $side }}
{{- if and $tls.issuer (not $tls.secret) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "mainstem.metadata" (list $ (printf "%s-%s" $name $side)) | nindent 2 }}
spec:
  secretName: {{ include "mainstem.tlsSecret" (list $ $side) }}
  issuerRef:
    {{- toYaml $tls.issuer | nindent 4 }}
  {{- $addresses := list }}
  dnsNames:
    {{- range $names }}
    {{- if regexMatch "^[0-9.]+$|:" . }}
    {{- $addresses = append $addresses . }}
    {{- else }}
    - {{ quote . }}
    {{- end }}
    {{- end }}
  {{- with $addresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  # Nodes prove themselves to each other.
  usages: [server auth, client auth]
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
{{- end }}
{{- end }}
