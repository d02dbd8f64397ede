{{- /* Refuses values and upgrades that the schema cannot judge. This file renders nothing. */}}
{{- range $key := list "podAntiAffinity" "preStopSeconds" "hostNetwork" "networkPolicy" "podMonitor" }}
{{- if not (hasKey $.Values $key) }}
{{- fail (printf "the value %s is missing or null. If you pass --reuse-values, which ignores the defaults of a newer chart, pass --reset-then-reuse-values instead" $key) }}
{{- end }}
{{- end }}

{{- range .Values.extraEnv }}
{{- if eq .name "TIDINGS_PRIVATE__ENABLED" }}
{{- fail "set private.enabled under settings, because the chart's seeds and volumes depend on it" }}
{{- end }}
{{- end }}
{{- if and (include "tidings.isPrivate" .) (not .Values.persistence.enabled) }}
{{- fail "private.enabled needs persistence.enabled: without volumes, replacing all pods would erase the users and totals" }}
{{- end }}

{{- /*
Without server-side apply, Helm merges lists of ports by number alone. It then applies a change to only one of UDP
and TCP, or deletes the other, and reports success. Such a change has to be made before the upgrade.
*/}}
{{- $name := include "tidings.name" . }}
{{- $kubectl := printf "kubectl -n %s" .Release.Namespace }}

{{- with lookup "v1" "Service" .Release.Namespace $name }}
{{- $spec := include "tidings.serviceSpec" $ | fromYaml }}
{{- if include "tidings.breaksPorts" (dict "root" $ "object" . "live" .spec.ports "wanted" $spec.ports "fields" (list "port" "nodePort")) }}
{{- $patch := dict "spec" (omit $spec "selector") | toJson }}
{{- fail (printf "this upgrade changes a port of the Service, which Helm would apply to only one of UDP and TCP. Make that change first, and then repeat the upgrade without --atomic:\n  %s patch service %s --type merge --patch '%s'" $kubectl $name $patch) }}
{{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $wanted := include "tidings.containerPorts" $ | fromYamlArray }}
{{- $live := (first .spec.template.spec.containers).ports }}
{{- if include "tidings.breaksPorts" (dict "root" $ "object" . "live" $live "wanted" $wanted "fields" (list "containerPort" "hostPort")) }}
{{- fail (printf "this upgrade changes the announce ports of the pods, which Helm would apply to only one of UDP and TCP. Delete the StatefulSet without its pods, which keep serving, and then repeat the upgrade without --atomic:\n  %s delete statefulset %s --cascade=orphan" $kubectl $name) }}
{{- end }}
{{- end }}
