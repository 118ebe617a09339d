{{/* The names of the values that are set, and empty by default. The StatefulSet keeps them for the next upgrade. */}}
{{- define "ottla.valuesInUse" -}}
{{- $values := omit .Values "global" "enabled" "decommissioned" "confirmRevision" "replicas" "storage" "resources" "clusterDomain" "antiAffinity" "userId" }}
{{- $names := list }}
{{- range $name, $value := $values }}
{{- if has $name (list "secret" "racks" "tls" "external" "remote" "prometheus" "settings") }}
{{- range $key, $nested := $value }}
{{- if or $nested (eq $name "settings") }}{{ $names = append $names (print $name "." $key) }}{{ end }}
{{- end }}
{{- else if $value }}
{{- $names = append $names $name }}
{{- end }}
{{- end }}
{{- without $names "racks.label" "secret.previous" | join "," }}
{{- end }}

{{/* "true" if the nodes found a secured cluster. An upgrade keeps what the installation chose, which a Service records. */}}
{{- define "ottla.secured" -}}
{{- if ne (toString .Values.settings.insecure) "true" }}
{{- $service := lookup "v1" "Service" .Release.Namespace (print .Release.Name "-nodes") }}
{{- if or .Release.IsInstall (dig "metadata" "annotations" "ottla/secured" "" ($service | default dict)) }}true{{ end }}
{{- end }}
{{- end }}

{{/* Helm resets every value that an upgrade does not repeat, and Kubernetes removes pods regardless of the quorum. */}}
{{- define "ottla.checkUpgrade" -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- /* A revision confirms only one upgrade, even if later ones reuse the value. */}}
{{- if and $installed (ne (int .Values.confirmRevision) .Release.Revision) }}
{{- $problems := list }}
{{- $dropped := dig "metadata" "annotations" "ottla/values" "" $installed | splitList "," | compact }}
{{- range include "ottla.valuesInUse" . | splitList "," }}{{ $dropped = without $dropped . }}{{ end }}
{{- with $dropped }}
{{- $problems = append $problems (printf "This upgrade unsets %s. To keep the installed values, add --reset-then-reuse-values." (join ", " .)) }}
{{- end }}
{{- $before := int $installed.spec.replicas }}
{{- $last := printf "%s-%d" .Release.Name (sub $before 1) }}
{{- if gt (sub $before .Values.replicas) (eq $last .Values.decommissioned | ternary 1 0) }}
{{- $problems = append $problems (printf "This upgrade lowers replicas from %d to %d, which can take partitions and the quorum offline. Remove one node at a time: run `ottla node decommission %s --watch`, then use --set replicas=%d,decommissioned=%s." $before (int .Values.replicas) $last (sub $before 1) $last) }}
{{- end }}
{{- with $problems }}
{{- fail (printf "%s To apply it anyway, add --set confirmRevision=%d." (join " " .) $.Release.Revision) }}
{{- end }}
{{- end }}
{{- end }}
