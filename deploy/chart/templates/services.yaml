{{- define "mainstem.serviceSpec" }}
type: {{ .Values.service.type }}
selector:
  {{- include "mainstem.selector" . | nindent 2 }}
ports:
  {{- range $name, $port := include "mainstem.servicePorts" . | fromYaml }}
  - name: {{ $name }}
    port: {{ $port.port }}
    targetPort: {{ $name }}
    appProtocol: {{ $port.appProtocol }}
    {{- with get ($.Values.service.nodePorts | default dict) $name }}
    nodePort: {{ . }}
    {{- end }}
  {{- end }}
{{- end }}
# For clients: the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "mainstem.metadata" (list . (include "mainstem.name" .) .Values.service) | nindent 2 }}
spec:
  {{- include "mainstem.merge" (list (include "mainstem.serviceSpec" . | fromYaml) .Values.merge.service) | nindent 2 }}
---
# Gives each pod a DNS name, even before it is ready: nodes must find each other to get ready.
apiVersion: v1
kind: Service
metadata:
  {{- $labels := dict "prometheus-job" "mainstem" }}
  {{- include "mainstem.metadata" (list . (print (include "mainstem.name" .) "-nodes") (dict "labels" $labels)) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "mainstem.selector" . | nindent 4 }}
  # Kafka and NATS clients also connect to single pods, and a service mesh routes only declared ports.
  ports:
    {{- range $name, $port := include "mainstem.podPorts" . | fromYaml }}
    - name: {{ $name }}
      port: {{ $port.port }}
      targetPort: {{ $name }}
      appProtocol: {{ $port.appProtocol }}
    {{- end }}
