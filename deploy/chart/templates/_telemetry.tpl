{{- /* The files of telemetrySecrets by volume name, each with its `setting`, `secret`, `key` and `directory`. */}}
{{- define "mainstem.telemetryFiles" -}}
{{- $files := dict -}}
{{- range $kind, $source := .Values.telemetrySecrets -}}
  {{- $_ := set $files (print "telemetry-" $kind) (dict
    "setting" (print $kind "_file") "directory" (print "/etc/mainstem/telemetry/" $kind)
    "secret" (include "mainstem.text" $source.name) "key" $source.key
  ) -}}
{{- end -}}
{{ toYaml $files }}
{{- end }}

{{- /* (list ROOT CONFIG): gives CONFIG the paths of telemetrySecrets. */}}
{{- define "mainstem.config.telemetry" -}}
{{- $config := index . 1 -}}
{{- range include "mainstem.telemetryFiles" (index . 0) | fromYaml -}}
  {{- $telemetry := $config.telemetry | default dict -}}
  {{- $section := $telemetry -}}
  {{- if ne .setting "headers_file" -}}
    {{- $section = $telemetry.tls | default dict -}}
    {{- $_ := set $telemetry "tls" $section -}}
  {{- end -}}
  {{- if get $section .setting -}}
    {{- fail (printf "telemetrySecrets replaces %s in config.telemetry: remove one of the two" .setting) -}}
  {{- end -}}
  {{- $_ := set $section .setting (print .directory "/" .key) -}}
  {{- $_ := set $config "telemetry" $telemetry -}}
{{- end -}}
{{- end }}
