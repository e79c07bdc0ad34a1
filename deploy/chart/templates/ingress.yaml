{{- /* One Ingress for each listener, because controllers take the backend's protocol from an annotation. */}}
{{- if (.Values.ingress).enabled }}
{{- $ingress := .Values.ingress }}
{{- $service := include "mainstem.name" . }}
{{- $ports := include "mainstem.servicePorts" . | fromYaml }}
{{- if not $ingress.hosts }}
{{- fail "ingress.hosts is empty: give a listener a host, for example ingress.hosts.console=mq.example.com" }}
{{- end }}
{{- if ne (len $ingress.hosts) (values $ingress.hosts | uniq | len) }}
{{- fail "ingress.hosts: each listener needs its own host" }}
{{- end }}
{{- range $name, $host := $ingress.hosts }}
{{- $port := get $ports $name | required (printf "ingress.hosts.%s: the Service has no such port; enable the listener in `config`" $name) }}
{{- $backend := $name }}
{{- /* WebSockets and event streams stay open, and may be idle for minutes. */}}
{{- $annotations := dict "nginx.ingress.kubernetes.io/proxy-read-timeout" "3600" }}
{{- if and $port.plaintext (hasKey $ports $port.plaintext) }}
{{- $backend = $port.plaintext }}
{{- else if $port.tls }}
{{- $_ := set $annotations "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS" }}
{{- end }}
{{- $_ := mergeOverwrite $annotations ($ingress.annotations | default dict) }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "mainstem.metadata" (list $ (print $service "-" $name) (dict "annotations" $annotations)) | nindent 2 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- if or $ingress.tls $ingress.tlsSecret }}
  tls:
    - hosts: [{{ quote $host }}]
      secretName: {{ include "mainstem.text" $ingress.tlsSecret | default (print $service "-" $name "-ingress-tls") | quote }}
  {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: {{ quote $service }}
                port:
                  name: {{ $backend }}
{{- end }}
{{- end }}
