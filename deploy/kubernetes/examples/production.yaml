# Replaces a cluster of CloudNativePG for several services: strict synchronous replication, TLS only, encrypted daily
# backups, network policies and a service mesh.
#   helm install postgres-cluster deploy/kubernetes -n link-services -f deploy/kubernetes/examples/production.yaml
image: howdah:17 # build it with `make image`, and name your registry here
instances: 3
primaryUpdateStrategy: standbysFirst
storage: { storageClass: fast-ssd, size: 100Gi }
resources:
  requests: { memory: 2Gi }

spread: { onePerNode: true }

# Each service owns a schema with its own name, and cannot use the others.
app:
  database: linkdb
  owner: linkuser
  access: { user_svc: connect, chat_svc: connect, discovery_svc: connect, search_svc: connect, ai_svc: connect }
  schemas:
    user_svc: { owner: user_svc }
    chat_svc: { owner: chat_svc }
    discovery_svc: { owner: discovery_svc }
    search_svc: { owner: search_svc }
    ai_svc: { owner: ai_svc }
roles: { user_svc: {}, chat_svc: {}, discovery_svc: {}, search_svc: {}, ai_svc: {} }

settings:
  # These three replace synchronous_standby_names = 'FIRST 1 (*)'.
  synchronous_mode: "on"
  synchronous_mode_strict: true
  synchronous_node_count: 1
  # No commit can be lost in this mode, so removing this line only shortens a failover.
  failover_delay: 30s
  postgresql:
    parameters:
      max_connections: 200
      shared_buffers: 512MB
      wal_level: replica
      synchronous_commit: "on"
    pg_hba:
      - local all all trust
      - hostssl all all all scram-sha-256

config:
  handover_timeout: 15s # switchoverDelay

pooler:
  enabled: true
  readOnly: true

backup:
  destinationPath: s3://link-app-backups-production/howdah
  region: us-east-1
  s3Credentials:
    accessKeyId: { name: backup-credentials, key: ACCESS_KEY_ID }
    secretAccessKey: { name: backup-credentials, key: SECRET_ACCESS_KEY }
  schedule: "0 2 * * *"
  drill: "0 5 * * 0"
  retentionPolicy: 30d
  compression: gzip
  # In addition to the bucket's own encryption. Save the output of `howdah backup key`.
  encryption: AES256

monitoring:
  podMonitor: { enabled: true }
  dashboard: { enabled: true }
  rules:
    enabled: true
    overrides:
      HowdahMemberDown: { severity: critical }
      HowdahBackupTooOld: { severity: critical }
      HowdahNoBackup: { severity: critical }

networkPolicy: { enabled: true }

# The members encrypt and authenticate their own connections, and must see each other's addresses.
podAnnotations:
  linkerd.io/inject: enabled
  config.linkerd.io/skip-inbound-ports: "5432,7432,8432"
  config.linkerd.io/skip-outbound-ports: "443,5432,7432,8432"
