{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "tidings.name" . }}
  labels: {{- merge (include "tidings.labels" . | fromYaml) (.Values.podMonitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "tidings.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      interval: 15s
      authorization:
        credentials: {name: {{ .Values.podMonitor.tokenSecret | default (printf "%s-read" (include "tidings.name" .)) }}, key: token}
      relabelings:
        - {action: replace, targetLabel: job, replacement: tidings}
        # Unlike its address, a pod's name survives a restart. It is also the node's ID.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
