{{/* Leaves room for a suffix in the name of the CronJob, which has at most 52 characters. */}}
{{- define "tidings.name" -}}
{{- ternary .Release.Name (printf "%s-tidings" .Release.Name) (contains "tidings" .Release.Name) | trunc 45 | trimSuffix "-" }}
{{- end }}

{{- define "tidings.selector" -}}
app.kubernetes.io/name: tidings
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "tidings.labels" -}}
{{ include "tidings.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* Not empty in private mode. */}}
{{- define "tidings.isPrivate" -}}
{{- if eq (toString (get (.Values.settings | default dict) "private.enabled")) "true" }}true{{ end }}
{{- end }}

{{- define "tidings.adminSecret" -}}
{{- .Values.existingAdminSecret | default (printf "%s-admin" (include "tidings.name" .)) }}
{{- end }}

{{/* The spec of the announce Service. */}}
{{- define "tidings.serviceSpec" -}}
type: {{ .Values.service.type }}
{{- if ne .Values.service.type "ClusterIP" }}
# The default policy would replace client addresses with those of Kubernetes nodes.
externalTrafficPolicy: Local
{{- end }}
{{- range $field := list "loadBalancerClass" "loadBalancerIP" "ipFamilyPolicy" "ipFamilies" }}
{{- with get $.Values.service $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
selector: {{- include "tidings.selector" . | nindent 2 }}
ports:
  - {name: udp, protocol: UDP, port: {{ .Values.service.port }}, targetPort: udp{{ with .Values.service.nodePort }}, nodePort: {{ int . }}{{ end }}}
  - {name: http, protocol: TCP, port: {{ .Values.service.port }}, targetPort: http{{ with .Values.service.nodePort }}, nodePort: {{ int . }}{{ end }}}
  {{- range .Values.service.extraPorts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* The port on which a node listens for announces. The host's network cannot map one port to another. */}}
{{- define "tidings.announcePort" -}}
{{- if and .Values.hostNetwork .Values.hostPort }}{{ int .Values.hostPort }}{{ else }}6969{{ end }}
{{- end }}

{{/* The ports of a node's container, as a YAML list. */}}
{{- define "tidings.containerPorts" -}}
{{- $port := include "tidings.announcePort" . -}}
- {name: udp, containerPort: {{ $port }}, protocol: UDP{{ with .Values.hostPort }}, hostPort: {{ int . }}{{ end }}}
- {name: http, containerPort: {{ $port }}{{ with .Values.hostPort }}, hostPort: {{ int . }}{{ end }}}
- {name: admin, containerPort: 7070}
{{- end }}

{{/*
Not empty if Helm would have to change a port of `object` that shares its number with another, and would do so without
server-side apply. `live` and `wanted` are lists of ports, the first of `fields` names their number, and `root` is the
chart's context.
*/}}
{{- define "tidings.breaksPorts" -}}
{{- $isServerSide := false }}
{{- range .object.metadata.managedFields }}
{{- if and (eq .operation "Apply") (hasPrefix "helm" .manager) }}
{{- $isServerSide = semverCompare ">=4.0.0-0" $.root.Capabilities.HelmVersion.Version }}
{{- end }}
{{- end }}
{{- $live := dict }}
{{- range .live }}{{ $_ := set $live (.name | default "") . }}{{ end }}
{{- $number := first .fields }}
{{- if not $isServerSide }}
{{- range $port := .wanted }}
{{- range $other := $.wanted }}
{{- if and (ne $other.name $port.name) (eq (int (get $other $number)) (int (get $port $number))) }}
{{- range $field := $.fields }}
{{- $isLeftToKubernetes := and (eq $field "nodePort") (not (hasKey $port $field)) }}
{{- if and (not $isLeftToKubernetes) (ne (int (get $port $field)) (int (dig $port.name $field 0 $live))) }}true{{ end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The value `affinity`, with the rule that keeps the pods on different Kubernetes nodes. */}}
{{- define "tidings.affinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- $selector := dict "matchLabels" (include "tidings.selector" . | fromYaml) }}
{{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- if eq .Values.podAntiAffinity "preferred" }}
{{- $rule = dict "weight" 100 "podAffinityTerm" $rule }}
{{- end }}
{{- $kind := printf "%sDuringSchedulingIgnoredDuringExecution" .Values.podAntiAffinity }}
{{- $rules := append (dig "podAntiAffinity" $kind list $affinity) $rule }}
{{- mergeOverwrite $affinity (dict "podAntiAffinity" (dict $kind $rules)) | toYaml }}
{{- end }}

{{/* The spec of a data volume's claim. */}}
{{- define "tidings.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .Values.persistence.size }}}}
{{- with .Values.persistence.storageClassName }}
storageClassName: {{ . }}
{{- end }}
{{- end }}

{{/* Fields that all pods share. */}}
{{- define "tidings.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 2 }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
securityContext:
  runAsNonRoot: true
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* Fields that all containers share. */}}
{{- define "tidings.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
