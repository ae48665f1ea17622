{{/* The part of a member's configuration whose change requires new pods. */}}
{{- define "howdah.memberConfig" -}}
{{ mergeOverwrite (include "howdah.ownConfig" . | fromYaml) (deepCopy .Values.config) | toJson }}
{{- end }}

{{- define "howdah.ownConfig" -}}
scope: {{ include "howdah.scope" . | quote }}
{{- if ne (include "howdah.site" .) "main" }}
tags: { site: {{ include "howdah.site" . | quote }} }
{{- end }}
label_pods: {{ .Values.rbac.create }}
raft: { password_file: /run/secrets/howdah/raft }
# A pod that stops keeps its ports open for this long after it has lost its label.
proxy: { read_write: "*:5000", read_only: "*:5001", any: "*:5002", stop_delay: 4s }
postgresql:
  authentication:
    superuser: { password_file: /run/secrets/howdah/superuser }
    {{- with (.Values.standbyOf).user }}
    replication: { username: {{ quote . }}, password_file: /run/secrets/howdah/standbyOf }
    {{- end }}
  {{- $parameters := dict }}
  {{- /* On a node with huge pages, PostgreSQL would take them, and be killed because its pod has none. */}}
  {{- if not (or (contains "hugepages-" (toJson .Values.resources)) (hasKey (.Values.settings.postgresql.parameters | default dict) "huge_pages")) }}
    {{- $_ := set $parameters "huge_pages" "off" }}
  {{- end }}
  {{- if (.Values.tls).existingSecret }}
    {{- $_ := merge $parameters (dict "ssl_cert_file" "/run/secrets/howdah/tls.crt" "ssl_key_file" "/run/secrets/howdah/tls.key") }}
  {{- end }}
  {{- with $parameters }}
  parameters: {{ toJson . }}
  {{- end }}
tls:
  extra_hosts:
    {{- range $suffix, $_ := include "howdah.services" . | fromYaml }}
    {{- $name := printf "%s-%s" (include "howdah.name" $) $suffix }}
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
  {{- include "howdah.store" (list . "") | nindent 2 }}
  compression: {{ .compression }}
  encryption: {{ .encryption }}
  {{- if .encryptionKey }}
  encryption_key_file: /run/secrets/howdah/encryptionKey
  {{- end }}
  {{- with and (.second).destinationPath .second }}
  second:
    {{- include "howdah.store" (list . "second.") | nindent 4 }}
    {{- range $key, $value := dict "schedule" .schedule "full_schedule" .fullSchedule "drill" .drill "retention_policy" .retentionPolicy }}
    {{- if $value }}
    {{ $key }}: {{ toJson $value }}
    {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The address and the credentials of a store. It takes the store's values, and the prefix of its files. */}}
{{- define "howdah.store" -}}
{{- $files := print "/run/secrets/howdah/" (last .) }}
{{- with first . -}}
destination_path: {{ toJson .destinationPath }}
{{- with .endpointURL }}
endpoint_url: {{ toJson . }}
{{- end }}
{{- with .region }}
region: {{ toJson . }}
{{- end }}
{{- if .endpointCA }}
endpoint_ca: {{ $files }}endpointCA
{{- end }}
{{- if (.s3Credentials).inheritFromIAMRole }}
s3_credentials: { inherit_from_iam_role: true }
{{- else if (.s3Credentials).accessKeyId }}
s3_credentials:
  access_key_id_file: {{ $files }}s3Credentials.accessKeyId
  secret_access_key_file: {{ $files }}s3Credentials.secretAccessKey
{{- end }}
{{- end }}
{{- end }}

{{/* The lines for the clients. Without access to Kubernetes, the installed ones are unknown; the Job then refuses a change. */}}
{{- define "howdah.hba" -}}
{{- $installed := dig "data" "cluster.yml" "{}" (lookup "v1" "ConfigMap" .Release.Namespace (include "howdah.name" .)) | fromJson }}
{{- $kept := dig "settings" "postgresql" "pg_hba" list $installed }}
{{- range list "hostssl postgres howdah_pooler all scram-sha-256" "host all howdah_pooler all reject" }}
  {{- if eq (first $kept | toString) . }}{{ $kept = rest $kept }}{{ end }}
{{- end }}
{{- $release := dig "data" "release.json" "{}" (lookup "v1" "ConfigMap" .Release.Namespace (include "howdah.name" .)) | fromJson }}
{{- $remoteLogin := "host all postgres all reject" }}
{{- if and (eq (first $kept | toString) $remoteLogin) (eq (toString .Values.superuser.remoteLogin) "false") }}{{ $kept = rest $kept }}{{ end }}
{{- .Values.settings.postgresql.pg_hba | default $release.hba | default $kept | default (list "local all all trust" "hostssl all all all scram-sha-256") | toJson }}
{{- end }}

{{- define "howdah.settings" -}}
{{- $settings := deepCopy .Values.settings }}
{{- with .Values.backup }}
  {{- if .destinationPath }}
    {{- /* The leader keeps the retention and the schedules that are omitted here. */}}
    {{- $backup := dig "backup" dict $settings }}
    {{- range $key, $value := dict "schedule" .schedule "full_schedule" .fullSchedule "drill" .drill "retention_policy" .retentionPolicy }}
      {{- if and $value (not (hasKey $backup $key)) }}{{ $_ := set $backup $key $value }}{{ end }}
    {{- end }}
    {{- $_ := set $settings "backup" $backup }}
  {{- end }}
{{- end }}
{{- with .Values.standbyOf }}
  {{- if .hosts }}
    {{- $source := dict "host" (join "," .hosts) "port" (.port | default 5432 | int) "primary_slot_name" (.slot | default "") }}
    {{- $_ := set $settings "standby_cluster" (merge (dig "standby_cluster" dict $settings) $source) }}
  {{- end }}
{{- end }}
{{- /* A CPU limit can stop the guard together with the sessions, for longer than the default permits. */}}
{{- $isSynchronous := not (has $settings.synchronous_mode (list "off" false)) }}
{{- $hasOwnTimes := or (hasKey $settings "failover_after") $settings.ttl $settings.failover_delay .Values.config.profile }}
{{- if and ((.Values.resources).limits).cpu $isSynchronous (not $hasOwnTimes) }}
  {{- $_ := set $settings "failover_after" "3s" }}
{{- end }}
{{- /* This role can read everything, in order to look up passwords. It remains when the pooler is turned off. */}}
{{- $own := list "host all howdah_pooler all reject" }}
{{- if .Values.pooler.enabled }}{{ $own = prepend $own "hostssl postgres howdah_pooler all scram-sha-256" }}{{ end }}
{{- if eq (toString .Values.superuser.remoteLogin) "false" }}{{ $own = append $own "host all postgres all reject" }}{{ end }}
{{- $_ := set $settings.postgresql "pg_hba" (concat $own (include "howdah.hba" . | fromJsonArray)) }}
{{- toJson $settings }}
{{- end }}

{{/* The part of a member's configuration that changes without new pods. Each version of Howdah must be able to read it. */}}
{{- define "howdah.members.yml" -}}
{{- $members := list }}
{{- range include "howdah.members" . | fromJsonArray }}
  {{- $members = append $members (printf "%s.%s" . (include "howdah.domain" $)) }}
{{- end }}
{{- $config := dict "raft" (dict "members" (concat $members ((.Values.site).peers | default list))) }}
{{- if .Values.backup.bootstrap.archive }}
  {{- $bootstrap := omit .Values.backup.bootstrap "storeAsOf" }}
  {{- with .Values.backup.bootstrap.storeAsOf }}{{ $_ := set $bootstrap "store_as_of" . }}{{ end }}
  {{- $_ := set $config "backup" (dict "bootstrap" $bootstrap) }}
{{- end }}
{{- toPrettyJson $config }}
{{- end }}

{{/* The rest. It is in an annotation of the pod, so that a pod never reads that of another revision. */}}
{{- define "howdah.podConfig" -}}
{{- $config := merge (include "howdah.memberConfig" . | fromJson) (dict "bootstrap" dict) }}
{{- $_ := set $config.tls "extra_hosts" (concat (include "howdah.ownConfig" . | fromYaml).tls.extra_hosts $config.tls.extra_hosts | uniq) }}
{{- if .Values.walStorage.enabled }}
  {{- $options := $config.bootstrap.initdb | default (list (dict "encoding" "UTF8") "data-checksums") }}
  {{- $_ := set $config.bootstrap "initdb" (append $options (dict "waldir" "/var/lib/postgresql-wal/pg_wal")) }}
{{- end }}
{{- toJson $config }}
{{- end }}

{{/* Both parts and the settings, for the Job that checks them. */}}
{{- define "howdah.howdah.yml" -}}
{{- $config := merge (include "howdah.podConfig" . | fromJson) (include "howdah.members.yml" . | fromJson) }}
{{- $settings := include "howdah.settings" . | fromJson }}
{{- range $name, $slot := $settings.slots }}{{ if kindIs "invalid" $slot }}{{ $_ := unset $settings.slots $name }}{{ end }}{{ end }}
{{- $_ := set $config.bootstrap "dcs" $settings }}
{{- toPrettyJson $config }}
{{- end }}

{{/* The file that the leader keeps in force. */}}
{{- define "howdah.cluster.yml" -}}
{{- $roles := dict .Values.app.owner dict }}
{{- range $name, $role := .Values.roles }}{{ $_ := set $roles $name (omit $role "existingSecret") }}{{ end }}
{{- if .Values.pooler.enabled }}
  {{- $_ := set $roles "howdah_pooler" (dict "in_roles" (list "pg_read_all_data")) }}
{{- end }}
{{- $databases := merge (dict .Values.app.database (pick (deepCopy .Values.app) "owner" "access" "schemas")) (deepCopy .Values.databases) }}
{{- toPrettyJson (dict "members" (include "howdah.members" . | fromJsonArray) "settings" (include "howdah.settings" . | fromJson)
  "roles" $roles "databases" $databases) }}
{{- end }}

{{/* crates/apply-file/src/kubernetes/release.rs describes the keys. */}}
{{- define "howdah.release.json" -}}
{{- $secrets := include "howdah.secrets" . | fromJson }}
{{- $login := dict "host" (print (include "howdah.name" .) "-rw") "namespace" .Release.Namespace "domain" .Values.clusterDomain
  "database" .Values.app.database }}
{{- $generated := dict }}
{{- $passwords := dict }}
{{- range $file, $it := $secrets }}
  {{- with $it.role | default (eq $file "pooler" | ternary "howdah_pooler" "") }}
    {{- $_ := set $passwords . (dict "secret" $it.name "file" (print "/run/secrets/howdah/" $file)) }}
  {{- end }}
  {{- if .generated }}{{ $_ := set $generated .name (empty .user | ternary nil (merge (pick . "user") $login)) }}{{ end }}
{{- end }}
{{- $volumes := list }}
{{- range $suffix, $ofSet := .Values.rbac.create | ternary (include "howdah.volumes" . | fromYaml) dict }}
  {{- $set := print (include "howdah.name" $) $suffix }}
  {{- range $name, $it := $ofSet }}
    {{- $claims := list }}
    {{- range until (empty $suffix | ternary (int $.Values.instances) 1) }}
      {{- $claims = append $claims (printf "%s-%s-%d" $name $set (add1 .)) }}
    {{- end }}
    {{- $initial := include "howdah.initialSize" (list $ $set $name $it) }}
    {{- $isConnected := not (empty (lookup "v1" "ServiceAccount" $.Release.Namespace "default")) }}
    {{- $volumes = append $volumes (dict "stateful_set" $set "name" $name "claims" $claims "size" $it.size
      "initial_size" $initial "may_stay_small" (and $isConnected (eq $initial $it.size))) }}
  {{- end }}
{{- end }}
{{- toPrettyJson (dict
  "scope" (include "howdah.name" .)
  "joins" ((.Values.site).joins | default nil)
  "site" (include "howdah.site" .)
  "servers" (include "howdah.servers" . | fromYamlArray)
  "witness" (include "howdah.witness" . | default nil)
  "revision" (include "howdah.revision" (list . "server"))
  "witness_revision" (include "howdah.revision" (list . "witness"))
  "supervised" (eq .Values.primaryUpdateStrategy "supervised")
  "may_replace_pods" .Values.rbac.create
  "standbys_first" (eq .Values.primaryUpdateStrategy "standbysFirst")
  "volumes" $volumes
  "requires_nodes" (hasKey (include "howdah.spread" . | fromYamlArray | first) "minDomains")
  "hibernates" .Values.hibernate
  "hba" (include "howdah.hba" . | fromJsonArray)
  "omits_hba" (empty .Values.settings.postgresql.pg_hba)
  "postgres" (.Values.postgres | default dict)
  "secrets" $generated
  "passwords" $passwords
  "raft_secret" $secrets.raft.name
  "ca_secret" (print (include "howdah.name" .) "-ca")) }}
{{- end }}

{{- define "howdah.files" -}}
{{- range list "howdah.yml" "members.yml" "cluster.yml" "release.json" }}
{{ . }}: | {{- include (print "howdah." .) $ | nindent 2 }}
{{- end }}
{{- end }}

{{- define "howdah.poolerFiles" -}}
{{- $services := include "howdah.services" . | fromYaml }}
{{- $parameters := merge (dig "postgresql" "parameters" dict (include "howdah.memberConfig" . | fromJson)) (.Values.settings.postgresql.parameters | default dict) }}
{{- $files := dict "ssl_cert_file" "/var/lib/postgresql/data.tls/tls.crt" "ssl_key_file" "/var/lib/postgresql/data.tls/tls.key" }}
{{- range $name, $_ := $files }}
  {{- with get $parameters $name }}{{ $_ := set $files $name (isAbs . | ternary . (print "/var/lib/postgresql/data/" .)) }}{{ end }}
{{- end }}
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
  client_tls_sslmode = {{ if regexMatch "(?m)^\\s*host(nossl)?\\s" (include "howdah.hba" $ | fromJsonArray | join "\n") }}prefer{{ else }}require{{ end }}
  client_tls_cert_file = {{ $files.ssl_cert_file }}
  client_tls_key_file = {{ $files.ssl_key_file }}
  {{- if $parameters.ssl_cert_file }}
  ; The CA of this certificate is unknown here. The members do not verify it either.
  server_tls_sslmode = require
  {{- else }}
  server_tls_sslmode = verify-ca
  server_tls_ca_file = /var/lib/postgresql/data.tls/ca.crt
  {{- end }}
  ; While there is no primary, the proxy holds a connection for up to 30 s.
  server_connect_timeout = 35
  server_login_retry = 1
  ignore_startup_parameters = extra_float_digits
  ; Without this, the next client of a session would get what another one has set.
  server_reset_query_always = 1
  log_connections = 0
  log_disconnections = 0
  ; pooler.parameters
  {{- range $name, $value := $.Values.pooler.parameters }}
  {{ $name }} = {{ kindIs "string" $value | ternary $value (toJson $value) }}
  {{- end }}
{{- end }}
{{- end }}
{{- if .Values.pooler.enabled }}
pooler.sh: | {{- .Files.Get "files/pooler.sh" | nindent 2 }}
{{- end }}
{{- end }}
