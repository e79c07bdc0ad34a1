{{- /*
`helm upgrade --reuse-values` renders with the defaults of the installed chart, which may lack whole sections.
Templates therefore read newer values as `(.Values.section).key`.
*/}}

{{- /* A scalar as text. Helm reads numbers as floats, which toString would print with an exponent. */}}
{{- define "mainstem.text" -}}
{{- if kindIs "float64" . }}{{ toJson . }}{{ else if not (kindIs "invalid" .) }}{{ . }}{{ end -}}
{{- end }}

{{- /* Non-empty for `off` and for false, which is how Helm reads an unquoted `off`. */}}
{{- define "mainstem.isOff" -}}
{{- if has (toString .) (list "off" "false") }}true{{ end -}}
{{- end }}

{{- /* A list of label or annotation maps as one map of strings. Later maps take precedence. */}}
{{- define "mainstem.textMap" -}}
{{- $all := dict -}}
{{- range . -}}
{{- range $key, $value := . -}}
{{- $_ := set $all $key (include "mainstem.text" $value) -}}
{{- end -}}
{{- end -}}
{{ toYaml $all }}
{{- end }}

{{- define "mainstem.name" -}}
{{- $chart := .Values.nameOverride | default .Chart.Name | lower -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) -}}
{{- /* A Service name must start with a letter. */ -}}
{{- if regexMatch "^[0-9]" $name -}}
{{- $name = printf "%s-%s" $chart .Release.Name -}}
{{- end -}}
{{ .Values.fullnameOverride | default $name | replace "." "-" | trunc 40 | trimSuffix "-" }}
{{- end }}

{{- /* The DNS domain of the broker pods. */}}
{{- define "mainstem.domain" -}}
{{ include "mainstem.name" . }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- /* The name of cluster-scoped objects, which releases in different namespaces must not share. */}}
{{- define "mainstem.clusterScopedName" -}}
{{ include "mainstem.name" . }}.{{ .Release.Namespace }}
{{- end }}

{{- define "mainstem.selector" -}}
app.kubernetes.io/name: {{ .Values.nameOverride | default .Chart.Name | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- /* (list ROOT COMPONENT): labels of a hook pod. They must not match the brokers' selector. */}}
{{- define "mainstem.hookSelector" -}}
{{- $root := index . 0 -}}
app.kubernetes.io/name: {{ $root.Values.nameOverride | default $root.Chart.Name }}-{{ index . 1 }}
app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
{{- end }}

{{- /* (list ROOT COMPONENT): labels of a hook pod that connects to the brokers, and therefore joins their service mesh. */}}
{{- define "mainstem.clientHookLabels" -}}
{{- $mesh := pick (((index . 0).Values.merge.podMetadata).labels | default dict) "sidecar.istio.io/inject" "istio.io/rev" "istio.io/dataplane-mode" -}}
{{ merge (include "mainstem.hookSelector" . | fromYaml) $mesh | toYaml }}
{{- end }}

{{- define "mainstem.labels" -}}
{{- $chart := dict
  "app.kubernetes.io/version" .Chart.AppVersion
  "app.kubernetes.io/managed-by" .Release.Service
  "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_")
-}}
{{ include "mainstem.textMap" (list $chart .Values.commonLabels (include "mainstem.selector" . | fromYaml)) }}
{{- end }}

{{- /* (list ROOT NAME [OPTIONS]): object metadata. OPTIONS may have `labels`, `annotations` and `clusterScoped`. */}}
{{- define "mainstem.metadata" -}}
{{- $root := index . 0 -}}
{{- $options := index (append . dict) 2 | default dict -}}
name: {{ index . 1 | quote }}
{{- if not $options.clusterScoped }}
namespace: {{ $root.Release.Namespace | quote }}
{{- end }}
labels:
  {{- include "mainstem.textMap" (list (include "mainstem.labels" $root | fromYaml) $options.labels) | nindent 2 }}
{{- if or $root.Values.commonAnnotations $options.annotations }}
annotations:
  {{- include "mainstem.textMap" (list $root.Values.commonAnnotations $options.annotations) | nindent 2 }}
{{- end }}
{{- end }}

{{- define "mainstem.image" -}}
{{- $image := .Values.image -}}
{{- $repository := $image.repository -}}
{{- with (.Values.global).imageRegistry | default $image.registry -}}
{{- $repository = printf "%s/%s" (trimSuffix "/" .) (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") -}}
{{- end -}}
{{ $repository }}:{{ include "mainstem.text" $image.tag | default .Chart.AppVersion }}{{ with $image.digest }}@{{ . }}{{ end }}
{{- end }}

{{- define "mainstem.serviceAccount" -}}
{{ include "mainstem.text" .Values.serviceAccount.name | default (include "mainstem.name" .) }}
{{- end }}

{{- define "mainstem.usersSecret" -}}
{{ include "mainstem.text" .Values.usersSecret | default (printf "%s-users" (include "mainstem.name" .)) }}
{{- end }}

{{- /* The Secret with the nodes' shared secret. Empty if the values secure the cluster port otherwise, or opt out. */}}
{{- define "mainstem.clusterSecret" -}}
{{- $cluster := (include "mainstem.config" . | fromYaml).cluster -}}
{{- if .Values.clusterSecret -}}
{{ include "mainstem.text" .Values.clusterSecret }}
{{- else if not (or $cluster.tls $cluster.secret $cluster.secret_file $cluster.insecure) -}}
{{ include "mainstem.name" . }}-cluster
{{- end -}}
{{- end }}

{{- /* (list ROOT SIDE): the Secret with the certificate for "clients" or "nodes". Empty without TLS. */}}
{{- define "mainstem.tlsSecret" -}}
{{- $root := index . 0 -}}
{{- $tls := index $root.Values.tls (index . 1) -}}
{{- if $tls.secret -}}
{{ include "mainstem.text" $tls.secret }}
{{- else if $tls.issuer -}}
{{ include "mainstem.name" $root }}-{{ index . 1 }}-tls
{{- end -}}
{{- end }}

{{- /*
(list BASE OVERRIDES): maps are merged by key, and null removes a key. Lists are appended, but an item with the name of an
existing one is merged into it (ports, containers) or replaces it (variables, volumes and mounts, which have only one source).
*/}}
{{- define "mainstem.merge" -}}
{{- $merged := deepCopy (index . 0) -}}
{{- range $key, $more := index . 1 -}}
  {{- $own := get $merged $key -}}
  {{- if kindIs "invalid" $more -}}
    {{- $_ := unset $merged $key -}}
  {{- else if and (kindIs "map" $own) (kindIs "map" $more) -}}
    {{- $_ := set $merged $key (include "mainstem.merge" (list $own $more) | fromYaml) -}}
  {{- else if and (kindIs "slice" $own) (kindIs "slice" $more) -}}
    {{- $items := list -}}
    {{- range $item := $own -}}
      {{- $match := dict -}}
      {{- if and (kindIs "map" $item) $item.name -}}
        {{- range $more -}}
          {{- if eq (toString (.mountPath | default .name)) ($item.mountPath | default $item.name) }}{{ $match = . }}{{ end -}}
        {{- end -}}
      {{- end -}}
      {{- if not $match -}}
        {{- $items = append $items $item -}}
      {{- else if has $key (list "ports" "containers" "initContainers") -}}
        {{- $items = append $items (include "mainstem.merge" (list $item $match) | fromYaml) -}}
        {{- $more = without $more $match -}}
      {{- end -}}
    {{- end -}}
    {{- $_ := set $merged $key (concat $items $more) -}}
  {{- else -}}
    {{- $_ := set $merged $key $more -}}
  {{- end -}}
{{- end -}}
{{ toYaml $merged }}
{{- end }}

{{- /* The mebibytes in a Kubernetes quantity such as 1.5Gi, 2e9 or 2147483648. */}}
{{- define "mainstem.mebibytes" -}}
{{- $text := include "mainstem.text" . -}}
{{- $unit := regexFind "[A-Za-z]*$" $text -}}
{{- $bytes := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- divf (mulf (trimSuffix $unit $text | float64) (get $bytes $unit)) 1048576 | floor | int64 -}}
{{- end }}
