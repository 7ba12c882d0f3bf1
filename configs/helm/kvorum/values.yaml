# docs/operate/containers.md and docs/reference/containers.md explain these values.

image:
  # A released chart has these two. Otherwise build the repository's Dockerfile, and push the image to your registry.
  repository: ""
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The objects are named RELEASE-kvorum. These replace the second word or the whole name, and cannot be changed later.
nameOverride: ""
fullnameOverride: ""
# Labels for all objects.
commonLabels: {}

# The number of pods. A pod's data moves away before the pod stops.
nodes: 3
# These two apply when the cluster is created. With 0 shards, the cluster chooses their number.
replicasPerShard: 3
shards: 0

auth:
  # A Secret with the keys `password` and `cluster-secret`. If empty, Helm generates one, and keeps it. `helm template` cannot.
  existingSecret: ""
  # A Secret whose key `users.acl` is an ACL file with more users. The pods read it when they start, and on ACL LOAD.
  usersSecret: ""

tls:
  # A Secret with the keys `tls.crt`, `tls.key` and `ca.crt`, as cert-manager writes it. With it, port 6379, the member port and the
  # bus use TLS only. Set it when you install the chart: nodes with and without TLS cannot talk to each other.
  existingSecret: ""
  # Whether clients need a certificate from the same CA.
  authClients: false

# More settings, in TOML, as in `maxclients = 500`. A change restarts the pods one at a time.
# For BullMQ or RQ, set hash-tag-prefixes = "bull:*: rq:" before the first start; see docs/operate/scaling.md.
config: ""

# maxmemory and the number of threads follow from the limits.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

persistence:
  # It can grow, if the storage class allows that.
  size: 10Gi
  # If empty, the default class.
  storageClass: ""

service:
  type: ClusterIP
  annotations: {}
clusterDomain: cluster.local

networkPolicy:
  enabled: false
  # Who may reach the client ports, and who the metrics and the console, as a NetworkPolicy's `from`. If empty, the pods of the namespace.
  clients: []
  monitoring: []

placement:
  # `required` puts at most one pod on a machine. `preferred` also runs on fewer machines, and then may not survive the loss of one.
  machines: required
  # `required` leaves a pod pending rather than fill the zones unevenly.
  zones: preferred
# Its terms are added to the anti-affinity of `placement`.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# The pods of the upgrade hooks get both too. These override their annotations, for example to turn a sidecar off.
hookAnnotations: {}
# The user and group ID of all pods. `platform` leaves them to OpenShift.
user: 999
# These are merged over the chart's own, which meet the `restricted` Pod Security Standard.
podSecurityContext: {}
containerSecurityContext: {}
# The timing of the probes, such as `failureThreshold`.
livenessProbe: {}
readinessProbe: {}
# How long a deleted pod may wait until the cluster can spare it, or until its data has moved.
terminationGracePeriodSeconds: 86400
rbac:
  # Lets the pods read the number of replicas of their StatefulSet, and the state of their namespace. Without that, scale down only with
  # `helm upgrade`, and uninstall the release before you delete the namespace.
  create: true
# An existing service account, for example one that may write to the backup bucket.
serviceAccountName: ""

# The upgrade hook gets these four too, to check the files that `config` names.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []

extraContainers: []

# Both need the Prometheus Operator.
monitoring:
  serviceMonitor: false
  rules: false
  interval: 30s
  labels: {}

backup:
  # s3://BUCKET/PREFIX, or file:///PATH on a volume that all pods share. If empty, there are no backups.
  url: ""
  encryption:
    # A Secret whose key `keys` holds the encryption keys, one on each line. The pods read it when they start.
    existingSecret: ""
  s3:
    endpoint: ""
    region: ""
    # A Secret with the keys `access-key-id` and `secret-access-key`.
    existingSecret: ""
    # Use the credentials that the cloud gives to the pod instead.
    instanceCredentials: false
