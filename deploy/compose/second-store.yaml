# Adds a second store for backups to compose.yaml. HOWDAH_SECOND_STORE names a directory on another disk or server, which
# user 999 can write to. In a running cluster, add the name of one member at a time to this command:
#   docker compose -f compose.yaml -f second-store.yaml up -d
x-member: &member
  environment:
    HOWDAH_BACKUP_SECOND_DESTINATION_PATH: /second-backups
  volumes: ["${HOWDAH_SECOND_STORE:?name a directory}:/second-backups"]

services:
  n1: *member
  n2: *member
  n3: *member
