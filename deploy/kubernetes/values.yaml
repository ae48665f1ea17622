# docs/kubernetes.md explains the chart. NAME stands for the name of the release.

# Replaces NAME, for example in a release that also has an application. This cannot be changed later.
fullnameOverride: ""

# The number of PostgreSQL servers. Two need a witness.
instances: 3

# Build it with `make image`, and push it to your registry. It determines the version of PostgreSQL in a new cluster.
image: howdah:17
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The leader upgrades the data to this major version when all pods have an image with both versions. The other two values
# are the options of `howdah upgrade`. See docs/major-upgrade.md.
postgres: { major: null, maxPause: "", keepOld: "" }

# Each site of a cluster is a release. See docs/kubernetes.md.
site:
  # This cannot be changed later.
  name: main
  # For a further site: NAME of the first one.
  joins: ""
  # The members of the other sites, such as pg-1.db.svc.cluster.local.
  peers: []

# A new release follows these servers until `howdah promote`. See docs/standby-clusters.md.
standbyOf:
  hosts: []
  port: 5432
  slot: ""
  # A role that may replicate from there, and a Secret with its `password`. Keep both after the promotion.
  user: ""
  existingSecret: ""

# A member without PostgreSQL, which only votes.
witness:
  enabled: false
  storage: { size: 1Gi, storageClass: "" }
  resources:
    requests: { cpu: 20m, memory: 96Mi }
  # These replace the values of the same names for the servers.
  nodeSelector: {}
  tolerations: []
  nodeAffinity: {}

# A larger size enlarges the volumes. Each volume can also have `labels`, which cannot be changed later, and `initialSize`; see
# "Larger volumes" in docs/kubernetes.md.
storage: { size: 10Gi, storageClass: "" }
# A second volume for the WAL. This cannot be changed later.
walStorage: { enabled: false, size: 4Gi, storageClass: "" }
# With a CPU limit, `settings.failover_after` is 3s unless you set it.
resources:
  requests: { cpu: 250m, memory: 512Mi }

# The cluster-wide settings, as `howdah show-config` prints them. The leader undoes what `howdah edit-config` has set.
settings:
  synchronous_mode: quorum
  postgresql:
    parameters: {}
    # Without lines, a release keeps those that it has. A new one requires TLS and a password:
    #   [local all all trust, hostssl all all all scram-sha-256]
    pg_hba: []

# Further keys of each member's configuration, such as `drills`, `notifications` or `bootstrap.initdb`. They are in an
# annotation of each pod, so use the keys that end in `_file` for secrets.
config: {}

# Each existingSecret has the key `password`. Without it, the chart generates the Secret once, and never deletes it.
app: { database: app, owner: app, existingSecret: "" } # NAME-app
superuser:
  existingSecret: "" # NAME-superuser; only a new cluster reads it
  # With false, `postgres` can log in only within the pod of a server.
  remoteLogin: true
raft: { existingSecret: "" } # NAME-raft; the members derive their certificates from it
# A Secret with `tls.crt` and `tls.key`, such as cert-manager creates. PostgreSQL and PgBouncer show this certificate to clients.
tls: { existingSecret: "" }

# Further roles and databases, as for `howdah apply`. A role that can log in gets the Secret NAME-role-ROLE.
#   roles:
#     reports: { existingSecret: reports }
#   databases:
#     shop: { owner: app, encoding: UTF8, locale: C, extensions: [pg_trgm], access: { reports: read } }
# `app` takes the keys `access` and `schemas`, too. See docs/access.md.
roles: {}
databases: {}

# Who replaces the pods in an update:
#   standbysFirst  the leader, with one switchover; use this unless a script needs `kubectl rollout status`
#   unsupervised   Kubernetes, from the last pod to the first
#   supervised     you; delete the pods, or run `howdah restart --pending --rolling`
primaryUpdateStrategy: unsupervised
# Stops all members, and keeps their volumes.
hibernate: false

# PgBouncer beside each server, behind the Services NAME-pooler-rw and NAME-pooler-ro.
pooler:
  enabled: false
  # A second PgBouncer, for the standbys.
  readOnly: false
  existingSecret: "" # NAME-pooler
  parameters: { pool_mode: transaction, default_pool_size: 20, max_client_conn: 1000 }
  resources:
    requests: { cpu: 20m, memory: 32Mi }

backup:
  # s3://BUCKET/PATH turns backups on, and `false` off again. For other stores, add their credentials with `config.backup` and `extraVolumes`.
  destinationPath: ""
  endpointURL: ""
  region: ""
  # Each of these is a key of a Secret: { name: s3-creds, key: ACCESS_KEY_ID }
  endpointCA: {}
  s3Credentials:
    accessKeyId: {}
    secretAccessKey: {}
    # Uses the role of the service account or of the node instead.
    inheritFromIAMRole: false
  schedule: "0 2 * * *"
  # If one of the next three is empty, the cluster keeps its value. At first, that is `never`, `never` and `30d`.
  fullSchedule: ""
  drill: ""
  retentionPolicy: ""
  compression: zstd
  # With AES256, the cluster generates a key, unless encryptionKey names one. `howdah backup key` prints it.
  encryption: none
  encryptionKey: {}
  # A second store, with its own values from destinationPath to s3Credentials. It inherits the schedules and retentionPolicy,
  # unless it sets them, too.
  second: {}
  # A new release begins with the data of this archive, which `howdah backup list` names.
  # With storeAsOf, a bucket with versions is read as it was at that time.
  bootstrap: { archive: "", time: latest }

monitoring:
  # These two need the Prometheus Operator.
  podMonitor: { enabled: false, interval: 15s, labels: {} }
  rules:
    enabled: false
    labels: {}
    # For example: HowdahHighConnectionUsage: { threshold: 0.9, for: 1m, severity: critical }, or { enabled: false }
    overrides: {}
  # A ConfigMap for Grafana's sidecar. One dashboard shows all clusters.
  dashboard:
    enabled: false
    labels: { grafana_dashboard: "1" }

# Only the pods of the release reach the ports of Howdah. The lists are peers of a NetworkPolicy.
networkPolicy:
  enabled: false
  clients: [{ podSelector: {} }]
  monitoring: [{ namespaceSelector: {} }]
  # The pods of other sites.
  sites: []

# With false, no pod has access to the API: the pods get no role labels, and you create all Secrets.
rbac: { create: true }
serviceAccount: { annotations: {} }
# Applies to the Services for clients.
service:
  type: ClusterIP
  annotations: {}
  ipFamilyPolicy: ""
  # These three keys for one of them, for example rw: { type: LoadBalancer }
  overrides: {}
clusterDomain: cluster.local

# The members are spread evenly over the available nodes and, if possible, over zones.
spread:
  # With true, a member waits for a node of its own instead of sharing one. Set it in production: otherwise, a drain can
  # leave the majority on one node.
  onePerNode: false
  # With true, members share a node only if three nodes are available. With null, a release keeps the rule that it has.
  requireNodes: null
  # Members share a zone only if three zones are available.
  requireZones: false
podDisruptionBudget: { enabled: true }
nodeSelector: {}
tolerations: []
nodeAffinity: {}
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Set the three ids to null if the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
# For the switchover and the last checkpoint.
terminationGracePeriodSeconds: 180
env: []
extraVolumes: []
extraVolumeMounts: []
# Further containers beside each server. While one is down, its pod is not ready.
sidecars: []

jobs:
  activeDeadlineSeconds: 86400
  podLabels: {}
  # The sidecar of a service mesh would keep a Job from ending.
  podAnnotations: { linkerd.io/inject: disabled, sidecar.istio.io/inject: "false" }
  resources:
    requests: { cpu: 20m, memory: 64Mi }
