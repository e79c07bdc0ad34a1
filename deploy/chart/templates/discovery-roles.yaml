{{- /* What scripts/discover.sh reads. */}}
{{- $name := include "mainstem.name" . }}
{{- $account := include "mainstem.serviceAccount" . }}
{{- if include "mainstem.discoversAddress" . }}
{{- $services := list }}
{{- range until (int .Values.replicas) }}
{{- $services = append $services (printf "%s-%d-kafka" $name .) }}
{{- end }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "services") "resourceNames" $services "verbs" (list "get") }}
{{ include "mainstem.role" (list . "Role" (print $name "-discover") $account (list $rule) dict) }}
{{- end }}
{{- if (.Values.zone).nodeLabel }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "nodes") "verbs" (list "get") }}
{{ include "mainstem.role" (list . "ClusterRole" (include "mainstem.clusterScopedName" .) $account (list $rule) dict) }}
{{- end }}
