{{- /* The files of tieredStorageSecrets by volume name, each with its `setting`, `secret`, `key` and `directory`. */}}
{{- define "mainstem.tieredStorageFiles" -}}
{{- $files := dict -}}
{{- range $kind, $source := omit (.Values.tieredStorageSecrets | default dict) "accessKeyId" -}}
  {{- $_ := set $files (print "bucket-" (kebabcase $kind)) (dict
    "setting" (print (snakecase $kind) "_file") "directory" (print "/etc/mainstem/bucket/" (kebabcase $kind))
    "secret" (include "mainstem.text" $source.name) "key" $source.key
  ) -}}
{{- end -}}
{{ toYaml $files }}
{{- end }}

{{- /* (list ROOT CONFIG): makes CONFIG refer to the files and the variable of tieredStorageSecrets. */}}
{{- define "mainstem.config.tieredStorage" -}}
{{- $root := index . 0 -}}
{{- $config := index . 1 -}}
{{- $settings := dict -}}
{{- range include "mainstem.tieredStorageFiles" $root | fromYaml -}}
  {{- $_ := set $settings .setting (print .directory "/" .key) -}}
{{- end -}}
{{- if ($root.Values.tieredStorageSecrets).accessKeyId -}}
  {{- $_ := set $settings "access_key_id" "${BUCKET_ACCESS_KEY_ID}" -}}
{{- end -}}
{{- range $setting, $value := $settings -}}
  {{- if not ($config.tiered_storage).bucket -}}
    {{- fail "tieredStorageSecrets requires config.tiered_storage.bucket" -}}
  {{- end -}}
  {{- range list $setting (trimSuffix "_file" $setting) -}}
    {{- if get $config.tiered_storage . -}}
      {{- fail (printf "tieredStorageSecrets replaces %s in config.tiered_storage: remove one of the two" .) -}}
    {{- end -}}
  {{- end -}}
  {{- $_ := set $config.tiered_storage $setting $value -}}
{{- end -}}
{{- end }}
