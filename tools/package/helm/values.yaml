# See docs/operate/kubernetes.md.
image:
  # Built from tools/package/Containerfile.
  repository: quoring
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Run quoring-ctl remove-node before lowering this. More than 7 need spread leaders.
replicas: 3
# Further pods that neither vote nor lead. With `replicas`, at most 7. Run quoring-ctl remove-node
# before lowering this.
readReplicas: 0
# Only `quoring-ctl split` changes it later. A shard uses one core at a time.
shards: 16
# The most cores that the load may activate.
cores: 2
# At most three quarters of the memory limit.
maxmemory: 1500mb
resources:
  requests: { cpu: 2, memory: 2Gi }
  limits: { memory: 2Gi }
persistence:
  size: 20Gi
  # Empty: the default class.
  storageClass: ""

# More server settings, such as `cluster-enabled: true`.
config:
  # The Service leads to any node, and clients such as GLIDE refuse one that calls itself a replica.
  replica-read-only: false
extraEnv: []

auth:
  # A Secret with the keys `password` and `cluster-token`. Empty: the chart generates one.
  # Required with tools that use `helm template`, which would generate a new one each time.
  existingSecret: ""
tls:
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`. Clients must then use TLS.
  existingSecret: ""
  # Clients must present a certificate.
  authClients: false
encryption:
  # A Secret whose key `key` has 32 bytes: raw, hexadecimal or Base64.
  existingSecret: ""
archive:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX
  location: ""
  # A Secret with the store's variables: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
  # GOOGLE_SERVICE_ACCOUNT_KEY, or AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY. Or annotate the
  # service account.
  existingSecret: ""

serviceAccount:
  annotations: {}
service:
  type: ClusterIP
  annotations: {}
clusterDomain: cluster.local
networkPolicy:
  enabled: true
  # Sources that may reach the client port, and the metrics port.
  clients:
    - podSelector: {}
  monitors:
    - namespaceSelector: {}
# Both need the Prometheus operator.
monitoring:
  podMonitor: false
  prometheusRule: false
  labels: {}

# DoNotSchedule or ScheduleAnyway, if pods cannot be spread evenly. DoNotSchedule for zones excludes
# machines without a zone label.
spread:
  zones: ScheduleAnyway
  hosts: DoNotSchedule
  # No two pods share a machine. Unset, it holds for new installations with `hosts: DoNotSchedule`,
  # and an upgrade keeps what it finds.
  # onePerHost: true
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
fullnameOverride: ""
podLabels: {}
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  # This profile usually forbids io_uring. The server then uses epoll.
  seccompProfile: { type: RuntimeDefault }

# A rollout waits this long after each pod, so that clients find it before the next one stops.
minReadySeconds: 10
# A stopping pod serves this long, until the service has withdrawn it.
preStopSeconds: 5
# Covers that time, up to 5 s in which the pod closes its clients' connections, and checkpoints.
terminationGracePeriodSeconds: 600
