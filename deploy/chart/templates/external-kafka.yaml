{{- if (.Values.externalKafka).enabled }}
{{- $external := .Values.externalKafka }}
{{- $number := (include "mainstem.config" . | fromYaml).kafka.external.port }}
{{- range $index := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" (include "mainstem.name" $) $index }}
{{- $port := dict "name" "kafka-external" "port" $number "targetPort" "kafka-external" "appProtocol" "tcp" }}
{{- with $external.firstNodePort }}
{{- $_ := set $port "nodePort" (add . $index) }}
{{- end }}
{{- /* A broker can lead partitions while it is catching up or draining, so the Service ignores readiness. */}}
{{- $spec := dict
  "type" ($external.type | default "LoadBalancer")
  "publishNotReadyAddresses" true
  "selector" (set (include "mainstem.selector" $ | fromYaml) "statefulset.kubernetes.io/pod-name" $pod)
  "ports" (list $port)
}}
{{- $options := dict
  "labels" (dict "app.kubernetes.io/component" "kafka-external")
  "annotations" ($external.annotations | toJson | replace "{index}" (toString $index) | fromJson)
}}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "mainstem.metadata" (list $ (print $pod "-kafka") $options) | nindent 2 }}
spec:
  {{- include "mainstem.merge" (list $spec $.Values.merge.externalKafkaService) | nindent 2 }}
{{- end }}
{{- end }}
