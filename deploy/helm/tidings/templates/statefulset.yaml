{{- $name := include "tidings.name" . }}
{{- $private := eq (toString (get .Values.settings "private.enabled")) "true" }}
{{- if and $private (not .Values.persistence.enabled) }}
{{- fail "private.enabled needs persistence.enabled: without volumes, replacing all pods would erase the users and totals" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "tidings.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicaCount }}
  podManagementPolicy: Parallel
  # Scaling down or uninstalling must not discard the last copy of the data.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  # Lets a restarted node catch up before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "tidings.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tidings.labels" . | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Covers node.shutdown_delay, cluster.leave_timeout and the final snapshot.
      terminationGracePeriodSeconds: 60
      imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "tidings.selector" . | nindent 14 }}
      initContainers:
        - name: bootstrap
          {{- include "tidings.container" . | nindent 10 }}
          args:
            - cluster
            - bootstrap
            - --secret-file=/run/secrets/tidings/secret
            - --id=$(POD_NAME)
            - --advertise=$(POD_IP)
            - --region={{ .Values.region }}
            - --seed={{ $name }}-nodes:7071
            {{- if $private }}
            {{- /* A pod with an empty volume must not start a new ledger while the other pods do not exist. */}}
            {{- range until (int .Values.replicaCount) }}
            - --seed={{ $name }}-{{ . }}.{{ $name }}-nodes:7071
            {{- end }}
            {{- end }}
            {{- range .Values.extraSeeds }}
            - {{ printf "--seed=%s" . | quote }}
            {{- end }}
            - --set=admin.listen=0.0.0.0:7070
            {{- range $key, $value := .Values.settings }}
            - {{ printf "--set=%s=%s" $key (toJson $value) | quote }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          volumeMounts:
            - {name: secret, mountPath: /run/secrets/tidings, readOnly: true}
            - {name: settings, mountPath: /etc/tidings}
            - {name: data, mountPath: /var/lib/tidings}
      containers:
        - name: tidings
          {{- include "tidings.container" . | nindent 10 }}
          ports:
            - {name: udp, containerPort: 6969, protocol: UDP}
            - {name: http, containerPort: 6969}
            - {name: admin, containerPort: 7070}
          # The admin API listens only after the snapshot has been restored.
          startupProbe: {httpGet: {path: /healthz, port: admin}, periodSeconds: 1, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /healthz, port: admin}, timeoutSeconds: 5, failureThreshold: 6}
          # kube-proxy keeps UDP flows on a stopping pod until this fails, which must precede the pod's exit.
          readinessProbe: {httpGet: {path: /readyz, port: admin}, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 2}
          volumeMounts:
            - {name: settings, mountPath: /etc/tidings, readOnly: true}
            - {name: data, mountPath: /var/lib/tidings}
      volumes:
        - name: secret
          secret: {secretName: {{ .Values.existingSecret | default $name }}, defaultMode: 0440}
        - {name: settings, emptyDir: {}}
        {{- if not .Values.persistence.enabled }}
        - {name: data, emptyDir: {}}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .Values.persistence.size }}}}
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
  {{- end }}
