# See docs/kubernetes.md.

image:
  repository: coterie
  # The default is the chart's appVersion.
  tag: ""
  # sha256:...; overrides the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The number of nodes. Lowering it first decommissions the surplus pods.
# The replication factor is config.replication.replicas, 3 by default.
replicas: 3

# Each node's volume. To change it later, see "Enlarge the volumes" in docs/kubernetes.md.
storage:
  size: 20Gi
  # Empty selects the default class.
  className: ""

# Set no CPU limit, because a throttled node answers gossip late and may be declared down.
# The memory budget is three quarters of the limit, unless you set config.memory.budget.
resources:
  requests: {cpu: 500m, memory: 768Mi}
  limits: {memory: 1Gi}

# Node settings by section, as in config/coterie.toml, such as `log: {level: debug}`.
# The chart sets names, addresses, paths and whatever has a value of its own in this file.
config: {}

zones:
  # Takes each pod's zone from its host. Creates a ClusterRole that can get nodes.
  enabled: true
  label: topology.kubernetes.io/zone

security:
  # off, permissive or enforced. A running cluster must pass through permissive. If this is empty, a new cluster
  # is enforced, and an existing one keeps its mode. `helm template` and Argo CD cannot tell which, so set it there.
  mode: ""
  # Uses the Secrets that k8s/secrets.sh prints, instead of generating them. Set this for `helm template`
  # and Argo CD: they generate new keys each time, so their Secrets are immutable, and a second apply fails.
  existingSecrets: false
  # More DNS names and IP addresses for the generated certificate, such as a load balancer's.
  hosts: []
  # Roles by user, such as `shop: ["read:orders/", "write:orders/"]`. Each user gets a token in a Secret.
  # The user app has the roles read and write, unless you list it here. To remove a user, set it to "".
  users: {}

redis:
  # Opens port 6379.
  enabled: false
  # Opens port 6380, for clients in cluster mode. They must reach every pod by its DNS name.
  cluster: false

# The Service of the ready pods. The Service NAME-any, which lists all pods, is always headless.
service:
  type: ClusterIP
  # Allows a NodePort or LoadBalancer while security is not enforced. Whoever reaches it has full access.
  allowUnauthenticated: false
  annotations: {}

networkPolicy:
  # Admits only clients whose pods have the label coterie-client: "true".
  enabled: true
  # More NetworkPolicy peers to admit, such as `- ipBlock: {cidr: 192.0.2.0/24}`.
  extraClients: []

# Scheduled backups to a volume of their own. See docs/kubernetes-backup.md.
backup:
  enabled: false
  # In UTC.
  schedule: "0 2 * * *"
  # The volume must hold one backup more than this.
  keep: 7
  storage:
    size: 160Gi
    className: ""
  resources:
    requests: {cpu: 250m, memory: 128Mi}
    limits: {memory: 512Mi}
  # Copies each verified backup to S3-compatible storage. Nothing there is deleted or overwritten.
  s3:
    enabled: false
    # BUCKET/PREFIX. The bucket must exist.
    path: ""
    # One of rclone's S3 providers, such as AWS, Ceph, Minio, SeaweedFS or Other.
    provider: AWS
    # A URL. Only AWS needs none.
    endpoint: ""
    # If the endpoint is a Service that maps its port to another, the NetworkPolicy needs that one too.
    targetPort: 0
    region: ""
    # Has RCLONE_S3_ACCESS_KEY_ID, RCLONE_S3_SECRET_ACCESS_KEY and any other variables for rclone.
    existingSecret: coterie-backup-s3
    image: rclone/rclone:1.73.3

tracing:
  # An OTLP/gRPC collector, such as http://otel-collector.monitoring:4317.
  endpoint: ""
  # Like backup.s3.targetPort.
  targetPort: 0
  sampleRatio: 0.01

prometheus:
  # Creates a ServiceMonitor. Needs the Prometheus operator.
  enabled: false
  # The NetworkPolicy admits scrapes from this namespace.
  namespace: monitoring
  # For the ServiceMonitor and the rules, such as `release: kube-prometheus-stack`.
  labels: {}
  # These cover all namespaces, so each Prometheus needs them only once.
  rules: true
  dashboard: true

# Whether one node per host is required, or only preferred. If this is empty, it is required,
# except in an existing cluster with preferred, until each of its pods has a host of its own.
antiAffinity: ""
# Adds to antiAffinity. Jobs and tests take only its nodeAffinity.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# For all pods, but Jobs and tests do not inherit a key with "inject" that asks for a sidecar.
podLabels: {}
podAnnotations: {}
# More for the pods of Jobs, backups and tests. These take precedence.
jobs:
  podLabels: {}
  podAnnotations: {}
# For all pods. Each field replaces a default, and "" removes it. The defaults are runAsNonRoot, the seccomp profile
# RuntimeDefault, fsGroupChangePolicy OnRootMismatch, and 65532 as runAsUser, runAsGroup and fsGroup.
# The pods need an fsGroup, from here or from the platform, to use their volumes and Secrets.
podSecurityContext: {}
# Likewise. By default, a container has a read-only root, no capabilities and no privilege escalation.
containerSecurityContext: {}
# How long a node may take to start. A recovery first reads all of its data.
startupSeconds: 600
# At least 30, which a node needs to stop. It spends the rest waiting, if another is rebuilding.
terminationGracePeriodSeconds: 3630
# More variables for the nodes, such as OTEL_EXPORTER_OTLP_HEADERS from a Secret.
extraEnv: []
# Set this if the pods' primary addresses are IPv6.
ipv6: false

# Restarts ready pods although another is unready. Some keys may lose their quorum meanwhile.
allowUnreadyRollout: false
