image:
  # No public registry has the image. Push that of the release to your own, or load it on every node.
  repository: tidings
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Each pod needs a Kubernetes node of its own.
replicaCount: 3
region: default

# With `required`, no two pods share a Kubernetes node, so any one node may fail. `preferred` lets them share one, as a
# trial on a single node needs. The failure of that node then loses the peers and totals that only its pods had.
podAntiAffinity: required

# How long a stopping pod stays ready, so that the load balancer notices in time. Multiply the balancer's check
# interval by the number of failures that it requires, and add 5. Without a load balancer, 0 makes restarts faster.
preStopSeconds: 35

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
  # After preStopSeconds, a stopping pod turns unready. kube-proxy then has this long to move the remaining UDP flows.
  node.shutdown_delay: 5s

service:
  # Must keep the client's source address, which the tracker hands out to other peers.
  type: LoadBalancer
  port: 6969
  # The port on every Kubernetes node, for UDP and TCP. With 0, each installation gets a random one.
  nodePort: 0
  # These four are passed to the Service. Most clouds take a reserved address from an annotation instead. To change the
  # class later, delete the Service first.
  loadBalancerClass: ""
  loadBalancerIP: ""
  ipFamilyPolicy: ""
  ipFamilies: []
  annotations: {}
  # Further ports, such as {name: mtls, port: 6970} for private.mtls_listen.
  extraPorts: []

# Unless it is 0, each pod also serves this port of its Kubernetes node, for UDP and TCP.
hostPort: 0
# Runs the pods in the network of their nodes, where they listen on hostPort, or else on 6969. The ports 7070 to 7072
# are then open there too, and only the nodes' firewalls can protect them.
hostNetwork: false

# Admits anyone to the announce ports, and only the pods of the chart to the others. The two lists admit more, in the
# syntax of a NetworkPolicy's `from`.
networkPolicy:
  enabled: false
  # Clients of the admin API, such as Prometheus and a private site.
  adminFrom: []
  # Nodes of regions in other namespaces or Kubernetes clusters.
  clusterFrom: []

# For the Prometheus Operator. The targets get the label job="tidings", which the alerting rules expect.
podMonitor:
  enabled: false
  # The labels by which your Prometheus selects monitors.
  labels: {}
  # Name of a Secret whose key `token` is the output of `tidings cluster read-token`. If empty, the chart creates a
  # read token, for which it must be able to read any existingAdminSecret.
  tokenSecret: ""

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
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# The chart adds the rule of podAntiAffinity to it.
affinity: {}
# A constraint without a labelSelector applies to the pods of this release.
topologySpreadConstraints:
  - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}
