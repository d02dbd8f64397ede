apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidings.name" . }}
  labels: {{- include "tidings.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec: {{- include "tidings.serviceSpec" . | nindent 2 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidings.name" . }}-admin
  labels: {{- include "tidings.labels" . | nindent 4 }}
spec:
  # A site then reads its own writes, and all parts of a backup come from one pod.
  sessionAffinity: ClientIP
  selector: {{- include "tidings.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 7070}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tidings.name" . }}-nodes
  labels: {{- include "tidings.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Pods find each other through this name before they can become ready.
  publishNotReadyAddresses: true
  selector: {{- include "tidings.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 7070}
