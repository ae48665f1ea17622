{{/* The part of a member's configuration whose change requires new pods. */}}
{{- define "howdah.memberConfig" -}}
{{ mergeOverwrite (include "howdah.ownConfig" . | fromYaml) (deepCopy .Values.config) | toJson }}
{{- end }}

{{- define "howdah.ownConfig" -}}
scope: {{ .Release.Name | quote }}
label_pods: {{ .Values.rbac.create }}
raft: { password_file: /run/secrets/howdah/raft }
# The ports stay open until the Services have left a pod that stops.
proxy: { read_write: "*:5000", read_only: "*:5001", any: "*:5002", stop_delay: 4s }
postgresql:
  authentication: { superuser: { password_file: /run/secrets/howdah/superuser } }
tls:
  extra_hosts:
    {{- range $suffix, $_ := include "howdah.services" . | fromYaml }}
    {{- $name := printf "%s-%s" $.Release.Name $suffix }}
    - {{ $name }}
    - {{ $name }}.{{ $.Release.Namespace }}
    - {{ $name }}.{{ $.Release.Namespace }}.svc
    - {{ $name }}.{{ include "howdah.domain" $ }}
    {{- end }}
{{- if .Values.pooler.enabled }}
pgbouncer: { addresses: ["/run/postgresql:6432"] }
{{- end }}
{{- with .Values.backup }}
{{- if .destinationPath }}
backup:
  destination_path: {{ toJson .destinationPath }}
  compression: {{ .compression }}
  encryption: {{ .encryption }}
  {{- with .endpointURL }}
  endpoint_url: {{ toJson . }}
  {{- end }}
  {{- with .region }}
  region: {{ toJson . }}
  {{- end }}
  {{- if .endpointCA }}
  endpoint_ca: /run/secrets/howdah/endpointCA
  {{- end }}
  {{- if .encryptionKey }}
  encryption_key_file: /run/secrets/howdah/encryptionKey
  {{- end }}
  {{- if .s3Credentials.inheritFromIAMRole }}
  s3_credentials: { inherit_from_iam_role: true }
  {{- else if .s3Credentials.accessKeyId }}
  s3_credentials:
    access_key_id_file: /run/secrets/howdah/s3Credentials.accessKeyId
    secret_access_key_file: /run/secrets/howdah/s3Credentials.secretAccessKey
  {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "howdah.settings" -}}
{{- $settings := deepCopy .Values.settings }}
{{- with .Values.backup }}
  {{- if .destinationPath }}
    {{- $_ := set $settings "backup" (merge (dig "backup" dict $settings) (dict "schedule" .schedule
      "full_schedule" (.fullSchedule | default "never") "drill" (.drill | default "never") "retention_policy" .retentionPolicy)) }}
  {{- end }}
{{- end }}
{{- /* This role can read everything, in order to look up passwords. It remains when the pooler is turned off. */}}
{{- $own := list "host all howdah_pooler all reject" }}
{{- if .Values.pooler.enabled }}{{ $own = prepend $own "hostssl postgres howdah_pooler all scram-sha-256" }}{{ end }}
{{- $_ := set $settings.postgresql "pg_hba" (concat $own $settings.postgresql.pg_hba) }}
{{- toJson $settings }}
{{- end }}

{{- define "howdah.howdah.yml" -}}
{{- $config := merge (include "howdah.memberConfig" . | fromJson) (dict "bootstrap" dict) }}
{{- $members := list }}
{{- range include "howdah.members" . | fromJsonArray }}
  {{- $members = append $members (printf "%s.%s" . (include "howdah.domain" $)) }}
{{- end }}
{{- $_ := set $config.raft "members" $members }}
{{- $_ := set $config.tls "extra_hosts" (concat (include "howdah.ownConfig" . | fromYaml).tls.extra_hosts $config.tls.extra_hosts | uniq) }}
{{- $_ := set $config.bootstrap "dcs" (include "howdah.settings" . | fromJson) }}
{{- if .Values.walStorage.enabled }}
  {{- $options := $config.bootstrap.initdb | default (list (dict "encoding" "UTF8") "data-checksums") }}
  {{- $_ := set $config.bootstrap "initdb" (append $options (dict "waldir" "/var/lib/postgresql-wal/pg_wal")) }}
{{- end }}
{{- if .Values.backup.bootstrap.archive }}
  {{- $_ := merge $config (dict "backup" (dict "bootstrap" .Values.backup.bootstrap)) }}
{{- end }}
{{- toPrettyJson $config }}
{{- end }}

{{/* The file for `howdah apply`. */}}
{{- define "howdah.cluster.yml" -}}
{{- $roles := dict .Values.app.owner dict }}
{{- range $name, $role := .Values.roles }}{{ $_ := set $roles $name (omit $role "existingSecret") }}{{ end }}
{{- range $file, $it := include "howdah.secrets" . | fromJson }}
  {{- if $it.role }}{{ $_ := set (get $roles $it.role) "password_file" (print "/run/secrets/howdah/" $file) }}{{ end }}
{{- end }}
{{- if .Values.pooler.enabled }}
  {{- $_ := set $roles "howdah_pooler" (dict "password_file" "/run/secrets/howdah/pooler" "in_roles" (list "pg_read_all_data")) }}
{{- end }}
{{- $databases := merge (dict .Values.app.database (dict "owner" .Values.app.owner)) .Values.databases }}
{{- toPrettyJson (dict "settings" (include "howdah.settings" . | fromJson) "roles" $roles "databases" $databases) }}
{{- end }}

{{/* crates/cli/src/commands/chart/release.rs describes the keys. */}}
{{- define "howdah.release.json" -}}
{{- $secrets := include "howdah.secrets" . | fromJson }}
{{- $login := dict "host" (print .Release.Name "-rw") "namespace" .Release.Namespace "domain" .Values.clusterDomain
  "database" .Values.app.database }}
{{- $generated := dict }}
{{- range $secrets }}
  {{- if .generated }}{{ $_ := set $generated .name (empty .user | ternary nil (merge (pick . "user") $login)) }}{{ end }}
{{- end }}
{{- toPrettyJson (dict
  "scope" .Release.Name
  "servers" (include "howdah.servers" . | fromYamlArray)
  "witness" (include "howdah.witness" . | default nil)
  "revision" (include "howdah.revision" .)
  "supervised" (eq .Values.primaryUpdateStrategy "supervised")
  "hibernates" .Values.hibernate
  "secrets" $generated
  "raft_secret" $secrets.raft.name
  "ca_secret" (print .Release.Name "-ca")) }}
{{- end }}

{{- define "howdah.files" -}}
{{- range list "howdah.yml" "cluster.yml" "release.json" }}
{{ . }}: | {{- include (print "howdah." .) $ | nindent 2 }}
{{- end }}
{{- end }}

{{- define "howdah.poolerFiles" -}}
{{- $services := include "howdah.services" . | fromYaml }}
{{- range $services }}
{{- if .pools }}
pooler-{{ .pools }}.ini: |
  [databases]
  * = host=127.0.0.1 port={{ (get $services .pools).port }}

  [pgbouncer]
  listen_addr = *
  listen_port = {{ .port }}
  unix_socket_dir = /run/postgresql
  auth_type = scram-sha-256
  auth_file = /run/postgresql/pooler-{{ .pools }}.users
  auth_user = howdah_pooler
  auth_dbname = postgres
  client_tls_sslmode = {{ if regexMatch "(?m)^\\s*host(nossl)?\\s" (join "\n" $.Values.settings.postgresql.pg_hba) }}prefer{{ else }}require{{ end }}
  client_tls_cert_file = /var/lib/postgresql/data.tls/tls.crt
  client_tls_key_file = /var/lib/postgresql/data.tls/tls.key
  server_tls_sslmode = verify-ca
  server_tls_ca_file = /var/lib/postgresql/data.tls/ca.crt
  ; While there is no primary, the proxy holds a connection for up to 30 s.
  server_connect_timeout = 35
  server_login_retry = 1
  ignore_startup_parameters = extra_float_digits,options
  log_connections = 0
  log_disconnections = 0
  {{- range $name, $value := $.Values.pooler.parameters }}
  {{ $name }} = {{ kindIs "string" $value | ternary $value (toJson $value) }}
  {{- end }}
{{- end }}
{{- end }}
{{- if .Values.pooler.enabled }}
pooler.sh: | {{- .Files.Get "files/pooler.sh" | nindent 2 }}
{{- end }}
{{- end }}
