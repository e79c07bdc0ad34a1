{{- $values := .Values.prometheusRule | default dict }}
{{- if $values.enabled }}
{{- if not (or .Values.serviceMonitor.enabled $values.selector) }}
{{- fail "prometheusRule needs serviceMonitor.enabled, or a prometheusRule.selector that matches your own scrape configuration" }}
{{- end }}
{{- $name := include "mainstem.name" . }}
{{- $selector := $values.selector | default (printf `job="mainstem", namespace="%s", service="%s-nodes"` .Release.Namespace $name) }}
{{- $overrides := $values.overrides | default dict }}
{{- $disabled := $values.disabled | default list }}
{{- $unknown := concat (keys $overrides) $disabled }}
{{- $groups := list }}
{{- range (.Files.Get "monitoring/alerts.yaml" | fromYaml).groups }}
  {{- $rules := list }}
  {{- range .rules }}
    {{- $unknown = without $unknown .alert }}
    {{- if not (has .alert $disabled) }}
      {{- $rule := mergeOverwrite . (dict "labels" ($values.alertLabels | default dict)) (get $overrides .alert | default dict) }}
      {{- range $key := list "labels" "annotations" }}
        {{- $_ := set $rule $key (include "mainstem.textMap" (list (get $rule $key)) | fromYaml) }}
      {{- end }}
      {{- $rules = append $rules (set $rule "expr" (replace `job="mainstem"` $selector $rule.expr)) }}
    {{- end }}
  {{- end }}
  {{- if $rules }}
    {{- $groups = append $groups (set . "rules" $rules) }}
  {{- end }}
{{- end }}
{{- with $unknown }}
{{- fail (printf "prometheusRule names unknown alerts: %s" (sortAlpha . | join ", ")) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "mainstem.metadata" (list . $name $values) | nindent 2 }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
