# The manual is docs/operations/kubernetes.md. values.schema.json rejects unknown keys and invalid values.

# Number of members: 1, 3 or 5, or 2 or 4 with a witness. Change it with `helm upgrade`, not with `kubectl scale`.
replicas: 3

# Lets 2 or 4 members survive the loss of half. It is added once; change it with `quorate witness`.
witness:
  # s3://BUCKET/PATH, or http[s]://HOST:PORT/KEY on a server with etcd's API. It must not depend on the members' nodes.
  url: ""
  # A Secret with the AWS_* variables. Backups use the same variables.
  credentialsSecret: ""
  # For etcd's API: a Secret with the keys "username" and "password".
  loginSecret: ""
  # Comma-separated URLs of the only servers that get this login. Default: the server in url.
  servers: ""
  # For https: a Secret with ca.crt, and with tls.crt and tls.key if clientCert is set.
  tlsSecret: ""
  clientCert: false

# Name of the StatefulSet and the client Service. Default: the release name, plus "-quorate" unless it contains that.
fullnameOverride: ""

# A parent chart's global.imageRegistry and global.imagePullSecrets apply too.
image:
  repository: quorate
  # Set a version in production, so that an upgrade or a rollback changes the pods.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Each member's volume. Kubernetes does not allow changing these after the installation.
storage:
  size: 10Gi
  # Default: global.defaultStorageClass or global.storageClass, or else the cluster's default StorageClass. "-" ignores the global ones.
  className: ""

# runAsUser, runAsGroup and fsGroup of all pods, by default 65532. With `fromPlatform: true` they are left out. That is the
# default for a new release on OpenShift, unless one of them is set.
podSecurityContext: {}

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}
  # Names of more ClusterIP Services for port 2379, such as that of a replaced etcd.
  aliases: []

# Lets only the members connect to the peer port. It leaves the other ports open, whatever other policies say.
networkPolicy:
  enabled: false

resources:
  requests: {cpu: 250m, memory: 256Mi}
  # At least 256Mi. A member budgets three quarters of its limit for caches and requests.
  limits: {memory: 1Gi}

spread:
  # required: each member has a node of its own. preferred, for trials: members may share a node, and are lost with it.
  nodes: required
  # required: a pod stays pending rather than unbalance the zones. The nodes need the label topology.kubernetes.io/zone.
  zones: preferred

# TLS for members and for clients of all protocols. Set either secretName or certManager.issuerRef.
tls:
  # A Secret with tls.crt, tls.key and ca.crt. The manual lists the names that the certificate needs.
  secretName: ""
  certManager:
    # For example {name: my-ca, kind: ClusterIssuer}. The issuer must provide ca.crt.
    issuerRef: {}
    # More names and addresses for the certificate.
    dnsNames: []
    ipAddresses: []
  # Require a certificate of the same CA from each client. With authentication, its common name is the user.
  clientCertAuth: true
  # Without the certificate above: whether the members use one of their own among themselves. `auto` generates it for a
  # new release with authentication. Changing this on a running release takes a restart of all pods at once.
  peers: auto

auth:
  # A Secret with the key "password". If set, the members create the user root and enable authentication before they serve.
  rootPasswordSecret: ""

backup:
  # s3://BUCKET/PATH, or /backup (or a directory that exists in it). Continuous backups are off if this is empty.
  to: ""
  retention: 168h
  # A Secret with the AWS_* variables for the object store. A restore uses it too.
  credentialsSecret: ""
  # A ReadWriteMany PersistentVolumeClaim to mount at /backup. A restore uses it too.
  existingClaim: ""
  # A Secret whose entry "key" is a key file from age-keygen. It encrypts the backups, and decrypts for a restore.
  keySecret: ""
  # Refuse to bootstrap an empty cluster while the archive has this cluster's data.
  refuseEmptyStart: true

# Makes `helm install` restore a continuous backup or a snapshot. Remove these values once the pods are ready.
restore:
  # The archive, as in backup.to.
  from: ""
  # A revision, or a time such as 2026-12-24T18:00:00Z. Required for more than one member.
  at: ""
  # A timeline from `quorate backup status`. Needed only if several contain the target.
  timeline: ""
  # Instead of these three: a snapshot file of etcd or Quorate, as s3://BUCKET/PATH or /backup/PATH.
  snapshot: ""
  # With backup.keySecret: the archive or the snapshot is not encrypted.
  allowUnencrypted: false
  # Raise the revision by this much and compact the history, so that clients notice the restore. 0 does neither.
  # `auto` grows with the time, so that a second restore of the same data begins above the revisions of the first.
  bumpRevision: auto

# Makes `helm install` copy and follow a running etcd. With authentication, auth.rootPasswordSecret must have etcd's password.
migrate:
  # etcd's client URLs, separated by commas.
  from: ""
  # For https: a Secret with ca.crt, tls.crt and tls.key for connections to etcd. Default: the members' certificate.
  tlsSecret: ""
  # Stop etcd's writes and take over. Remove all these values afterwards.
  switch: false

# After the loss of a majority: the survivor, as POD/CLUSTER_ID. Remove it once the cluster has a quorum again.
recoverFrom: ""

# Lets the upgrade to this Helm revision restart pods although that loses the quorum. The refusal names the number.
allowOutageInRevision: 0

# Port 2181.
zookeeper:
  enabled: false
  # With authentication: serve clients without SASL or a certificate too.
  anonymous: false

# Port 8500.
consul:
  enabled: false
  # Answers DNS queries for services on port 8600, over UDP and TCP.
  dns: false
  # With authentication: answer DNS queries, which have no login, from anyone.
  dnsAnonymous: false
  # The networks in which HTTP, TCP and gRPC checks may connect, usually that of the pods.
  checkNetworks: []

monitoring:
  # A PodMonitor for the Prometheus Operator.
  podMonitor: false
  # A PrometheusRule with Quorate's alerts. Needs podMonitor.
  alerts: false
  # A ConfigMap with the dashboard, labeled for Grafana's sidecar.
  dashboard: false
  # Labels by which Prometheus and Grafana select these objects.
  labels: {}

# The Jobs that change the membership and enable authentication. To do without them, see "Without Helm" in the manual.
# A CronJob then records that the cluster has formed. The other values apply to it too.
jobs:
  enabled: true
  # Default: the members' image.
  image: ""
  # For example, to turn off the injection of a sidecar, with which a Job never completes.
  podAnnotations: {}
  podLabels: {}

# More server settings, for example [{name: ETCD_AUTO_COMPACTION_RETENTION, value: 1h}].
# {name: ETCD_AUDIT_LOG, value: stdout} puts an audit log into each pod's output.
extraEnv: []

# More volumes and their mounts, for files that the members and a restore read: a CA bundle, JWT keys or a revocation list.
extraVolumes: []
extraVolumeMounts: []

# As in a pod specification.
serviceAccountName: ""
priorityClassName: ""
nodeSelector: {}
tolerations: []
podAnnotations: {}
podLabels: {}
# The chart adds the term of spread.nodes to its podAntiAffinity.
affinity: {}
