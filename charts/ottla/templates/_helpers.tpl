{{/* The image and the restrictions of every container. */}}
{{- define "ottla.container" -}}
image: {{ .Values.image | default (print "ottla:" .Chart.AppVersion) | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
resources: {{ toJson .Values.resources }}
{{- end }}

{{/* Labels and annotations must be strings, but --set reads true and 7080 as other types. */}}
{{- define "ottla.strings" -}}
{{- $strings := dict }}
{{- range $key, $value := . }}
{{- if kindIs "map" $value }}
{{- fail (printf "The label or annotation %s is a map. With --set, write each dot of a name as \\." $key) }}
{{- else if not (kindIs "invalid" $value) }}
{{- $_ := set $strings $key (kindIs "string" $value | ternary $value (toJson $value)) }}
{{- end }}
{{- end }}
{{- toJson $strings }}
{{- end }}

{{/* Only the first three pods, so that scaling does not change the pod template, which would restart all nodes. */}}
{{- define "ottla.join" -}}
{{- range $number := until (int (min 3 .Values.replicas)) -}}
{{ if $number }},{{ end }}{{ $.Release.Name }}-{{ $number }}.{{ $.Release.Name }}-nodes.$(POD_NAMESPACE).svc:7080
{{- end }}
{{- end }}

{{/* An eighth of a memory limit, in bytes. The limit also covers the page cache, compaction and large batches. */}}
{{- define "ottla.memoryBudget" -}}
{{- $quantity := toString . }}
{{- $number := regexFind "^[0-9.]+([eE][+]?[0-9]+)?" $quantity }}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- if not (hasKey $units (trimPrefix $number $quantity)) }}
{{- fail (printf "resources.limits.memory is %s, but a node needs at least 512Mi, with a unit such as Mi or Gi." $quantity) }}
{{- end }}
{{- $bytes := mulf $number (get $units (trimPrefix $number $quantity)) | int64 }}
{{- if lt $bytes 536870912 }}
{{- fail (printf "resources.limits.memory is %s, but a node needs at least 512Mi." $quantity) }}
{{- end }}
{{- div $bytes 8 }}
{{- end }}

{{/* The arguments for all settings without an option of their own. */}}
{{- define "ottla.settings" -}}
{{- $name := .Release.Name }}
{{- $service := print $name ".$(POD_NAMESPACE)" }}
{{- $names := list $name $service (print $service ".svc") (print $service ".svc." .Values.clusterDomain) }}
{{- $names = append $names (print "$(POD_NAME)." $name "-nodes.$(POD_NAMESPACE).svc." .Values.clusterDomain) }}
{{- $settings := dict "tls.names" (concat $names .Values.tls.names | join ",") }}
{{- with ((.Values.resources).limits).memory }}
{{- $_ := set $settings "inflight.bytes.max" (include "ottla.memoryBudget" .) }}
{{- end }}
{{- if .Values.secret.previous }}
{{- $_ := set $settings "secret.file.previous" "/etc/ottla-previous/cluster.key" }}
{{- end }}
{{- with .Values.external.domain }}
{{- $_ := set $settings "http.external.listen" "0.0.0.0:7081" }}
{{- $_ := set $settings "http.external.advertise" (print "$(POD_NAME)." . ":7080") }}
{{- $_ := set $settings "kafka.external.listen" "0.0.0.0:9093" }}
{{- $_ := set $settings "kafka.external.advertise" (print "$(POD_NAME)." . ":9092") }}
{{- end }}
{{- range $key, $value := omit .Values.remote "secret" }}
{{- if $value }}{{ $_ := set $settings (print "remote.storage." $key) $value }}{{ end }}
{{- end }}
{{- if .Values.remote.secret }}
{{- $_ := set $settings "remote.storage.key.file" "/etc/ottla-remote/credentials" }}
{{- end }}
{{- range $key, $value := .Values.settings }}
{{- if kindIs "map" $value }}
{{- fail (printf "settings.%s is a map. Write the dotted name as one key, or escape its dots: --set 'settings.num\\.partitions=12'" $key) }}
{{- end }}
{{- if has $key (list "data" "advertise" "join" "secret.file" "processes" "tls.names") }}
{{- fail (printf "settings has %s, which the chart controls. See docs/reference/helm.md." $key) }}
{{- end }}
{{- /* Helm reads numbers as floats, and would print 1e+06. Kubernetes reads $$ as $. */}}
{{- $_ := set $settings $key (kindIs "string" $value | ternary $value (toJson $value) | replace "$" "$$") }}
{{- end }}
{{- range $key, $value := $settings }}
- --set
- {{ print $key "=" $value | quote }}
{{- end }}
{{- end }}
