{{- $name := include "tidings.name" . }}
{{- $selector := include "tidings.selector" . | fromYaml }}
{{- $port := include "tidings.announcePort" . }}
{{- $pause := int .Values.preStopSeconds }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "tidings.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ ternary .Values.replicaCount 0 (empty .Values.restore) }}
  podManagementPolicy: Parallel
  # Scaling down or uninstalling must not discard the last copy of the data.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  # Lets a restarted node catch up, and the load balancer find it, before the next one stops.
  minReadySeconds: 20
  selector:
    matchLabels: {{- include "tidings.selector" . | nindent 6 }}
  # Any change here restarts every pod, so it has only what a running node depends on.
  template:
    metadata:
      labels: {{- merge (deepCopy $selector) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      {{- include "tidings.pod" . | nindent 6 }}
      # After the pause, this covers a leave that fails, the stop that follows it, and the final snapshot.
      terminationGracePeriodSeconds: {{ add $pause 90 }}
      affinity: {{- include "tidings.affinity" . | nindent 8 }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ merge (deepCopy .) (dict "labelSelector" (.labelSelector | default (dict "matchLabels" $selector))) | toJson }}
        {{- end }}
      {{- end }}
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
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
            - '--set=cluster.seeds=[{{ range .Values.extraSeeds }}{{ toJson . }}, {{ end }}$(SEEDS)]'
            - --set=admin.listen=0.0.0.0:7070
            - --set=admin.token_file=/run/secrets/admin/token
            {{- if ne $port "6969" }}
            - '--set=announce.udp_listen=["0.0.0.0:{{ $port }}", "[::]:{{ $port }}"]'
            - '--set=announce.http_listen=["0.0.0.0:{{ $port }}", "[::]:{{ $port }}"]'
            {{- end }}
            {{- if .Values.tlsSecret }}
            - --set=tls.cert_file=/run/secrets/tls/tls.crt
            - --set=tls.key_file=/run/secrets/tls/tls.key
            {{- end }}
            {{- range $key, $value := .Values.settings }}
            {{- if not (kindIs "invalid" $value) }}
            - {{ printf "--set=%s=%s" $key (toJson $value) | quote }}
            {{- end }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: SEEDS, valueFrom: {configMapKeyRef: {name: {{ $name }}-seeds, key: seeds}}}
          volumeMounts:
            - {name: secret, mountPath: /run/secrets/tidings, readOnly: true}
            - {name: settings, mountPath: /etc/tidings}
            - {name: data, mountPath: /var/lib/tidings}
      containers:
        - name: tidings
          {{- include "tidings.container" . | nindent 10 }}
          env: {{- toYaml .Values.extraEnv | nindent 12 }}
          ports: {{- include "tidings.containerPorts" . | nindent 12 }}
          # Once a pod is terminating, the load balancer needs several checks to notice. kube-proxy delivers traffic only
          # to a ready pod, so the pod stays ready for that long.
          {{- if not (include "tidings.isPrivate" .) }}
          lifecycle:
            preStop:
              # A pod cannot tell a restart from a scale-down, after which the others must not expect it back.
              exec: {command: [/usr/bin/tidings, cluster, leave, --after={{ $pause }}s]}
          {{- else if $pause }}
          lifecycle:
            preStop:
              sleep: {seconds: {{ $pause }}}
          {{- end }}
          # The admin API listens only after the snapshot has been restored.
          startupProbe: {httpGet: {path: /healthz, port: admin}, periodSeconds: 1, failureThreshold: 300}
          livenessProbe: {httpGet: {path: /healthz, port: admin}, timeoutSeconds: 5, failureThreshold: 6}
          # kube-proxy keeps UDP flows on a stopping pod until this fails, which must precede the pod's exit.
          readinessProbe: {httpGet: {path: /readyz, port: admin}, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 2}
          volumeMounts:
            - {name: settings, mountPath: /etc/tidings, readOnly: true}
            - {name: data, mountPath: /var/lib/tidings}
            - {name: admin, mountPath: /run/secrets/admin, readOnly: true}
            {{- if .Values.tlsSecret }}
            - {name: tls, mountPath: /run/secrets/tls, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: secret
          secret: {secretName: {{ .Values.existingSecret | default $name }}, defaultMode: 0440}
        - name: admin
          secret: {secretName: {{ include "tidings.adminSecret" . }}, defaultMode: 0440}
        {{- with .Values.tlsSecret }}
        - name: tls
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- range $volume := deepCopy (.Values.extraVolumes | default list) }}
        {{- /* The node warns of secrets that all users can read, as they can with the default mode. */}}
        {{- with $volume.secret | default $volume.projected }}
        {{- $_ := set . "defaultMode" (.defaultMode | default 0440) }}
        {{- end }}
        - {{ toJson $volume }}
        {{- end }}
        - {name: settings, emptyDir: {}}
        {{- if not .Values.persistence.enabled }}
        - {name: data, emptyDir: {}}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {{- include "tidings.claim" . | nindent 8 }}
  {{- end }}
