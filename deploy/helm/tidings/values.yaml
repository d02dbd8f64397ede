image:
  # No public registry has the image. Push that of the release to your own, or load it on every node.
  repository: tidings
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

replicaCount: 3
region: default

# Name of a Secret whose key `secret` has at least 32 random characters. If empty, the chart creates one. Set this with
# tools that render templates without cluster access, such as Argo CD, because each rendering would generate a new one.
existingSecret: ""

# Likewise, a Secret whose key `token` is the admin token of all pods: at least 16 characters.
existingAdminSecret: ""

# Name of a Secret of type kubernetes.io/tls. The Service's TCP port then also accepts HTTPS.
tlsSecret: ""

# Gossip addresses (HOST:7071) of nodes in other regions. Those releases need the same secret and another release name,
# and the pod networks must be routable to each other.
extraSeeds: []

# Node settings, as `section.key: value`. See docs/reference/settings.md.
settings:
  # Time for kube-proxy and load balancers to move traffic away from a stopping pod.
  node.shutdown_delay: 5s

service:
  # Must keep the client's source address, which the tracker hands out to other peers.
  type: LoadBalancer
  port: 6969
  annotations: {}
  # Further ports, such as {name: mtls, port: 6970} for private.mtls_listen.
  extraPorts: []

# Without a volume, a pod that is replaced copies its peers and access lists from the other pods. Private mode needs one.
persistence:
  enabled: true
  size: 2Gi
  storageClassName: ""

backup:
  # Name of a PersistentVolumeClaim. If set, a CronJob writes backups to it.
  existingClaim: ""
  schedule: "17 3 * * *"
  # Number of backups to keep.
  keep: 14

# While this is set, the tracker is stopped, and a pod restores a backup to the first volume: "-" for the pod's standard
# input, /backups for the newest on backup.existingClaim, or /backups/NAME.
restore: ""

# Files and environment variables for the nodes, in the syntax of a pod spec. Secrets get the mode 0440 by default.
extraVolumes: []
extraVolumeMounts: []
extraEnv: []

# The node derives its peer limits from the memory limit.
resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {memory: 512Mi}

podAnnotations: {}
nodeSelector: {}
tolerations: []
