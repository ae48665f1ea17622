# Replaces a small cluster of CloudNativePG: PostgreSQL 16 on Longhorn, with PgBouncer and backups to S3.
#   helm install postgres-cluster deploy/kubernetes -n database -f deploy/kubernetes/examples/small.yaml
# For a database with one replica, add: --set instances=2,witness.enabled=true
image: howdah:16 # build it with `make image PG=16`, and name your registry here
instances: 3
primaryUpdateStrategy: standbysFirst
spread: { onePerNode: true }
storage: { storageClass: longhorn, size: 20Gi }

settings:
  synchronous_mode: quorum
  postgresql:
    parameters:
      max_connections: "200"
      shared_buffers: 256MB
      effective_cache_size: 512MB

pooler: { enabled: true }

backup:
  destinationPath: s3://homelab-backups/howdah
  s3Credentials:
    accessKeyId: { name: s3-creds, key: ACCESS_KEY_ID }
    secretAccessKey: { name: s3-creds, key: SECRET_ACCESS_KEY }
  compression: gzip
  retentionPolicy: 30d

monitoring:
  podMonitor: { enabled: true }
  dashboard: { enabled: true }
  rules:
    enabled: true
    overrides:
      HowdahHighConnectionUsage: { threshold: 0.9 }
      HowdahHighStorageUsage: { severity: critical }

# A real failover on the first day of each month:
# config:
#   drills: { failover: "30 10 1 * *" }
