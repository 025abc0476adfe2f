image:
  # Build the image and push it to your registry: see deploy/README.md. A parent chart's `global` values do not apply.
  repository: rondache
  # Empty: the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes. Empty: 3 at first. An upgrade then keeps what `kubectl scale` has set.
nodes:

# The memory of each node, such as 512Mi or 1.5Gi. About three quarters of it hold keys and replicas.
memory: 1Gi
# The CPUs that each node requests. It runs one thread for each, rounded up.
cpu: 500m
# The container's `requests` and `limits`. They outrank the two values above. A memory that you give in only one of
# them applies to both. A CPU limit below `cpu` lowers the request, too.
resources: {}

# The Service for clients. From outside Kubernetes only the main port works: the others name the addresses of pods.
service:
  type: ClusterIP
  annotations: {}
  externalTrafficPolicy: ""
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  # Fixed ports on the machines, such as `redis: 30379`, for the types NodePort and LoadBalancer.
  nodePorts: {}

# Any setting of docs/configuration.md, such as `write-acks: 1` or `shield-rules: "page:"`.
config: {}

auth:
  # Empty: a random one, which upgrades keep.
  password: ""
  # It is accepted, too, while clients switch from one to the other.
  secondPassword: ""
  # A secret of your own with the keys `password` and `cluster-secret`, and perhaps `second-password`. Tools that only
  # render the chart, such as Argo CD, need it: they would make new random values each time.
  existingSecret: ""
  # Further users, such as "shop on >a-password ~shop:* +@all -@dangerous".
  users: []
  # Instead of `users`: a secret of your own with these lines in the key `users.acl`, each after the word `user`.
  usersSecret: ""

tls:
  # A secret with `tls.crt` and `tls.key`, as cert-manager makes it. Clients with TLS then use the port 6380.
  # The invalidator also needs `ca.crt` there, and the name SERVICE.NAMESPACE.svc in the certificate.
  secret: ""
  # Whether the ports without TLS stay open.
  keepPlainPorts: false
  # Whether clients need a certificate that `ca.crt` of the same secret has signed.
  authClients: false

# For clients that are configured for Sentinel: the Service then answers as one at the port 26379.
sentinel:
  enabled: false
  name: mymaster

# Deletes keys when their rows change in PostgreSQL: see docs/invalidator.md. Uninstalling does not drop its slot.
invalidator:
  enabled: false
  # The sections [postgres] and [tables] of its file, as one text. The chart adds [cache].
  config: ""
  # A secret with PostgreSQL's `password`. If it also has `ca.crt`, set `ca-file = "/postgres/ca.crt"`.
  secret: ""
  # The cache's database.
  db: 0
  # One is active, and the others stand by.
  instances: 2
  # Rows of tens of megabytes need more.
  memory: 256Mi

# Replicas are placed in other zones than their owners. A pod takes its zone from its own label
# topology.kubernetes.io/zone, which Kubernetes copies from the machine since version 1.35.
zone:
  # For earlier versions: each pod reads the label of its machine. This adds a ClusterRole that may get nodes.
  lookUp: false
  # One zone for all pods.
  name: ""

# A volume keeps keys, users, rules and functions when all pods restart. It needs room for the values without
# compression, which can be several times a pod's memory. Kubernetes cannot add one to a running release.
persistence:
  enabled: false
  size: 1Gi
  # Empty: the default class. "-": none, for volumes that you have made yourself.
  storageClass: ""

# The time that a pod has to hand its keys over. Empty: a minute, and a second for each 16 Mi of memory.
terminationGracePeriodSeconds:

# It follows the CPU load, because the memory of a cache is always full. `nodes` has no effect then.
autoscaling:
  enabled: false
  minNodes: 3
  maxNodes: 10
  cpuPercent: 70

networkPolicy:
  enabled: false
  # The pods that may connect as clients, and to the admin port, as peers of a NetworkPolicy.
  clients:
    - podSelector: {}
  monitoring:
    - namespaceSelector: {}

monitoring:
  # These two need the Prometheus Operator.
  serviceMonitor: false
  rules: false
  # A ConfigMap that the sidecar of Grafana finds.
  dashboard: false
  # The labels by which your Prometheus selects monitors and rules.
  labels: {}

# Empty: the release's name, with "-rondache" unless it contains that.
fullnameOverride: ""
# Labels for all objects but the pods, which have `podLabels`.
commonLabels: {}
# Further entries for the nodes' `containers`, `env`, `volumes` and `volumeMounts`.
extraContainers: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
# These and the following apply to the invalidator, too, except for `affinity`.
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# On OpenShift, set the three ids to null.
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  runAsNonRoot: true
  seccompProfile: { type: RuntimeDefault }
