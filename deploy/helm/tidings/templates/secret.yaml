{{- $name := include "tidings.name" . }}
{{- $adminName := include "tidings.adminSecret" . }}
{{- $adminToken := lookup "v1" "Secret" .Release.Namespace $adminName | dig "data" "token" "" }}
{{- $secrets := dict }}
{{- if not .Values.existingSecret }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace $name | dig "data" "secret" (randAlphaNum 48 | b64enc) }}
{{- $_ := set $secrets $name (dict "secret" $secret) }}
{{- end }}
{{- if not .Values.existingAdminSecret }}
{{- $adminToken = $adminToken | default (randAlphaNum 48 | b64enc) }}
{{- $_ := set $secrets $adminName (dict "token" $adminToken) }}
{{- end }}
{{- range $secret, $data := $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels: {{- include "tidings.labels" $ | nindent 4 }}
  # Like the volumes, it outlives `helm uninstall`, so that the site's and Prometheus's tokens stay valid.
  annotations: {helm.sh/resource-policy: keep}
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- if and .Values.podMonitor.enabled (not .Values.podMonitor.tokenSecret) }}
{{- if not $adminToken }}
{{- fail (printf "cannot read the Secret %s, from which the read token for Prometheus is derived; put the output of `tidings cluster read-token` into a Secret under the key `token`, and name that in podMonitor.tokenSecret" $adminName) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-read
  labels: {{- include "tidings.labels" . | nindent 4 }}
data:
  # Each node derives the same from its admin token.
  token: {{ $adminToken | b64dec | trim | printf "tidings read token %s" | sha256sum | b64enc }}
{{- end }}
