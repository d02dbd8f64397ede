{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "tidings.name" . }}
  labels: {{- include "tidings.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "tidings.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- $port := include "tidings.announcePort" . }}
        - {protocol: UDP, port: {{ $port }}}
        - {protocol: TCP, port: {{ $port }}}
        {{- range .Values.service.extraPorts }}
        - {protocol: {{ .protocol | default "TCP" }}, port: {{ .targetPort | default .port }}}
        {{- end }}
    - ports: [{protocol: UDP, port: 7071}, {protocol: TCP, port: 7072}]
      from:
        # Other releases in this namespace may be other regions.
        - podSelector: {matchLabels: {app.kubernetes.io/name: tidings}}
        {{- range .Values.networkPolicy.clusterFrom }}
        - {{ toJson . }}
        {{- end }}
    - ports: [{protocol: TCP, port: 7070}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: tidings-backup, app.kubernetes.io/instance: {{ .Release.Name }}}
        {{- range .Values.networkPolicy.adminFrom }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
