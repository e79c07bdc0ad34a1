{{- if .Values.networkPolicy.enabled }}
{{- $selector := include "mainstem.selector" . | fromYaml }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "mainstem.metadata" (list . (include "mainstem.name" .)) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ toJson $selector }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: nodes
      from:
        - podSelector:
            matchLabels: {{ toJson $selector }}
    # For `helm test`.
    - ports:
        - port: nats
        - port: monitoring
      from:
        - podSelector:
            matchLabels: {{ include "mainstem.hookSelector" (list . "test") | fromYaml | toJson }}
    {{- if include "mainstem.applies" . }}
    - ports:
        - port: console
      from:
        - podSelector:
            matchLabels: {{ include "mainstem.hookSelector" (list . "apply") | fromYaml | toJson }}
    {{- end }}
    {{- $clientPorts := include "mainstem.clientPorts" . | fromYaml }}
    {{- with and $clientPorts.leafnodes .Values.networkPolicy.leafnodesFrom }}
    {{- $_ := unset $clientPorts "leafnodes" }}
    - ports:
        - port: leafnodes
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
    - ports:
        {{- range keys $clientPorts | sortAlpha }}
        - port: {{ . }}
        {{- end }}
      {{- with .Values.networkPolicy.clientsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with .Values.networkPolicy.monitoringFrom }}
    - ports:
        - port: monitoring
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
