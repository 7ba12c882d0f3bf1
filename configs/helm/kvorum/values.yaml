# docs/operate/containers.md and docs/reference/containers.md explain these values.

image:
  # Required: build the repository's Dockerfile, and push the image to your registry.
  repository: ""
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of pods. Change it with `helm upgrade` only, which moves the data off a pod before it is deleted.
nodes: 3
# These two apply when the cluster is created. With 0 shards, the cluster chooses their number.
replicasPerShard: 3
shards: 0

auth:
  # A Secret with the keys `password` and `cluster-secret`. If empty, the chart generates one, and keeps it.
  existingSecret: ""

tls:
  # A Secret with the keys `tls.crt`, `tls.key` and `ca.crt`, as cert-manager writes it. With it, port 6379, the member port and the
  # bus use TLS only. Set it when you install the chart: nodes with and without TLS cannot talk to each other.
  existingSecret: ""
  # Whether clients need a certificate from the same CA.
  authClients: false

# More settings, in TOML. A change restarts the pods one at a time.
# For BullMQ or RQ, set hash-tag-prefixes = "bull:*: rq:" before the first start; see docs/operate/scaling.md.
config: ""

# maxmemory and the number of threads follow from the limits.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

persistence:
  size: 10Gi
  # If empty, the default class.
  storageClass: ""

service:
  type: ClusterIP
  annotations: {}
clusterDomain: cluster.local

placement:
  # `required` puts at most one pod on a machine. `preferred` also runs on fewer machines, and then may not survive the loss of one.
  machines: required
  # `required` leaves a pod pending rather than fill the zones unevenly.
  zones: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# The pod of the upgrade hook gets both too. These override its annotations, for example to turn a sidecar off.
hookAnnotations: {}
# The user and group ID of all pods.
user: 999
# An existing service account, for example one that may write to the backup bucket. Its token is not mounted.
serviceAccountName: ""

# For example an ACL file, which `config` then names.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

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
