{{/* Refuses values before anything changes. `lookup` finds nothing in `helm template`; the Jobs or the leader then report them. */}}

{{- define "howdah.bytes" -}}
{{- $factors := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- mulf (regexFind "^[0-9.]+" .) (get $factors (regexFind "[A-Za-z]*$" .)) | int64 }}
{{- end }}

{{- $v := .Values }}
{{- $name := include "howdah.name" . }}
{{- $namespace := .Release.Namespace }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,35}$" $name) }}
  {{- fail "the name of the release begins those of Services and members; use up to 36 letters, digits and dashes, beginning with a letter, or set fullnameOverride" }}
{{- end }}
{{- if and (eq (int $v.instances) 2) (not $v.witness.enabled) }}
  {{- fail "two instances cannot fail over without a witness; set witness.enabled=true, or instances=3" }}
{{- end }}
{{- if and (eq $v.primaryUpdateStrategy "standbysFirst") (not $v.rbac.create) }}
  {{- fail "without rbac.create, the members cannot replace pods; set primaryUpdateStrategy to unsupervised or supervised" }}
{{- end }}
{{- if and (eq (int $v.instances) 1) $v.witness.enabled }}
  {{- fail "a witness is of no use to one instance; set witness.enabled=false, or instances=2" }}
{{- end }}
{{- if and $v.settings.synchronous_mode_strict (not (has $v.settings.synchronous_mode (list "off" false)))
  (le (int $v.instances) (int ($v.settings.synchronous_node_count | default 1))) }}
  {{- fail "commits would wait for more standbys than exist; raise instances, or turn settings.synchronous_mode_strict off" }}
{{- end }}
{{- range concat (keys $v.roles) (list $v.app.owner) }}
  {{- if has . (list "postgres" "replicator" "rewinder" "howdah_pooler") }}
    {{- fail (printf "Howdah manages the role %s itself; choose another name in app.owner or roles" .) }}
  {{- end }}
{{- end }}
{{- $buffers := ($v.settings.postgresql.parameters).shared_buffers | toString | replace " " "" }}
{{- $memory := dig "memory" "" (($v.resources).limits | default dict) | toString }}
{{- if and (regexMatch "^[0-9.]+[kMGT]B$" $buffers) (regexMatch "^[0-9.]+[MGT]i?$" $memory) }}
  {{- if ge (include "howdah.bytes" ($buffers | upper | replace "B" "i") | int64) (include "howdah.bytes" $memory | int64) }}
    {{- fail (printf "shared_buffers (%s) does not fit into resources.limits.memory (%s); a quarter of it is usual" $buffers $memory) }}
  {{- end }}
{{- end }}
{{- with $v.backup }}
  {{- range $path, $store := dict "backup" . "backup.second" (.second | default dict) }}
    {{- $s3 := $store.s3Credentials | default dict }}
    {{- $hasKey := and $s3.accessKeyId $s3.secretAccessKey }}
    {{- if and (hasPrefix "s3://" ($store.destinationPath | default "")) (eq (empty $hasKey) (not $s3.inheritFromIAMRole)) }}
      {{- fail (print $path ".s3Credentials needs either accessKeyId and secretAccessKey, or inheritFromIAMRole") }}
    {{- end }}
  {{- end }}
  {{- if and .second (ne (toString .second.destinationPath) "false") }}
    {{- if not (and .destinationPath .second.destinationPath) }}
      {{- fail "backup.second needs both backup.destinationPath and backup.second.destinationPath" }}
    {{- end }}
    {{- $one := print (trimSuffix "/" (.endpointURL | default "")) (clean .destinationPath) "/" }}
    {{- $other := print (trimSuffix "/" (.second.endpointURL | default "")) (clean .second.destinationPath) "/" }}
    {{- if or (hasPrefix $one $other) (hasPrefix $other $one) }}
      {{- fail "backup.second.destinationPath overlaps backup.destinationPath; choose another bucket or path" }}
    {{- end }}
  {{- end }}
  {{- if and .bootstrap.archive (not .destinationPath) }}
    {{- fail "backup.bootstrap needs the backup.destinationPath that contains the archive" }}
  {{- end }}
  {{- if and .bootstrap.archive (ne .encryption "none") (not .encryptionKey) }}
    {{- fail "an encrypted archive needs its key; put the output of `howdah backup key` into a Secret, and set backup.encryptionKey" }}
  {{- end }}
{{- end }}
{{- with ($v.site).joins }}
  {{- if or (eq . $name) (empty $v.site.peers) (empty $v.raft.existingSecret) }}
    {{- fail "a further site needs a release with another name, site.peers, and the first site's password in raft.existingSecret" }}
  {{- end }}
  {{- if eq (include "howdah.site" $) "main" }}
    {{- fail "a further site needs its own site.name" }}
  {{- end }}
{{- end }}
{{- with dig "data" "release.json" "" (lookup "v1" "ConfigMap" $namespace $name) }}
  {{- $installed := fromJson . }}
  {{- if or (ne ($installed.site | default "main") (include "howdah.site" $)) (ne ($installed.joins | default $name) (include "howdah.scope" $)) }}
    {{- fail "site.name and site.joins cannot be changed; keep them, or install another release" }}
  {{- end }}
{{- end }}
{{- with (dig "data" "howdah.yml" "{}" (lookup "v1" "ConfigMap" $namespace $name) | fromJson).backup }}
  {{- $stores := dict "backup" (list . $v.backup) "backup.second" (list (.second | default dict) ($v.backup.second | default dict)) }}
  {{- range $path, $both := $stores }}
    {{- $wanted := (last $both).destinationPath }}
    {{- if and (first $both).destination_path (not $wanted) (not (kindIs "bool" $wanted)) (not (kindIs "bool" $v.backup.destinationPath)) }}
      {{- fail (printf "%[1]s.destinationPath is missing, so these backups would stop; keep it, or set %[1]s.destinationPath=false" $path) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with $v.standbyOf }}
  {{- if and (or .hosts .user .existingSecret) (not (and .user .existingSecret)) }}
    {{- fail "standbyOf needs user and existingSecret: a role that may replicate from the source, and a Secret with its password" }}
  {{- end }}
{{- end }}

{{- $isConnected := lookup "v1" "ServiceAccount" $namespace "default" }}
{{- $isRunning := dig "status" "replicas" 0 (lookup "apps/v1" "StatefulSet" $namespace $name) }}
{{- range $file, $it := include "howdah.secrets" . | fromJson }}
  {{- $exists := dig "data" $it.key "" (lookup "v1" "Secret" $namespace $it.name) }}
  {{- if and $it.generated (not $v.rbac.create) }}
    {{- fail (printf "without rbac.create, the chart cannot generate Secrets; create one with the key `password`, and set %s" $it.value) }}
  {{- else if and $isConnected $.Chart.IsRoot (not $it.generated) (not $exists) }}
    {{- fail (printf "%s: the Secret %s does not exist in the namespace %s, or has no key `%s`; create it" $it.value $it.name $namespace $it.key) }}
  {{- else if and $isRunning (eq $file "raft") (not $exists) }}
    {{- fail (printf "the Secret %[1]s is missing, and a new password would lock the members out; restore it:\n  kubectl -n %[2]s exec %[3]s-1 -- cat /run/secrets/howdah/raft | kubectl -n %[2]s create secret generic %[1]s --from-file=password=/dev/stdin" $it.name $namespace $name) }}
  {{- else if and $isRunning (eq $file "raft") }}
    {{- $installed := dig "data" "release.json" "{}" (lookup "v1" "ConfigMap" $namespace $name) | fromJson }}
    {{- if ne $exists (dig "data" "password" $exists (lookup "v1" "Secret" $namespace ($installed.raft_secret | default $it.name))) }}
      {{- fail "raft.existingSecret: another password would lock the members out; upgrade with hibernate=true first" }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $installedVolumes := (dig "data" "release.json" "{}" (lookup "v1" "ConfigMap" $namespace $name) | fromJson).volumes }}
{{- range $suffix, $volumes := include "howdah.volumes" . | fromYaml }}
  {{- $set := print $name $suffix }}
  {{- $templates := dict }}
  {{- range dig "spec" "volumeClaimTemplates" list (lookup "apps/v1" "StatefulSet" $namespace $set) }}
    {{- $_ := set $templates .metadata.name . }}
  {{- end }}
  {{- $hasData := lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-1" $set) }}
  {{- $hasWal := lookup "v1" "PersistentVolumeClaim" $namespace (printf "wal-%s-1" $set) }}
  {{- if or (and $templates (ne (len $templates) (len $volumes))) (and $hasData (ne (empty $hasWal) (empty $volumes.wal))) }}
    {{- fail "walStorage.enabled cannot be changed; keep it, or create a new release from a backup" }}
  {{- end }}
  {{- range $volume, $it := $volumes }}
    {{- $template := get $templates $volume }}
    {{- $claim := lookup "v1" "PersistentVolumeClaim" $namespace (printf "%s-%s-1" $volume $set) }}
    {{- $bytes := include "howdah.bytes" $it.size | int64 }}
    {{- if and $it.initialSize (lt $bytes (include "howdah.bytes" ($it.initialSize | default "0") | int64)) }}
      {{- fail (printf "%s.size is less than initialSize; a volume cannot shrink" $it.value) }}
    {{- end }}
    {{- $sizes := list }}
    {{- with $template }}{{ $sizes = append $sizes .spec.resources.requests.storage }}{{ end }}
    {{- /* A size can be taken back unless each volume has got it. */}}
    {{- $asked := list }}
    {{- if not $template }}{{ with $claim }}{{ $asked = append $asked .spec.resources.requests.storage }}{{ end }}{{ end }}
    {{- range $installedVolumes }}{{ if and (eq .stateful_set $set) (eq .name $volume) }}{{ $asked = append $asked .size }}{{ end }}{{ end }}
    {{- range $least := $claim | empty | ternary list $asked }}
      {{- range until (empty $suffix | ternary (int $v.instances) 1) }}
        {{- with lookup "v1" "PersistentVolumeClaim" $namespace (printf "%s-%s-%d" $volume $set (add1 .)) }}
          {{- range list .spec.resources.requests.storage (dig "status" "capacity" "storage" "0" .) }}
            {{- if lt (include "howdah.bytes" . | int64) (include "howdah.bytes" $least | int64) }}{{ $least = . }}{{ end }}
          {{- end }}
        {{- end }}
      {{- end }}
      {{- $sizes = append $sizes $least }}
    {{- end }}
    {{- if and $template $claim (not (dig "status" "capacity" "" $claim)) (lt $bytes (include "howdah.bytes" (first $sizes) | int64)) }}
      {{- fail (printf "%s.size: Kubernetes cannot change a claim that has never got a volume; run `helm uninstall`, delete the pending claims, and install again" $it.value) }}
    {{- end }}
    {{- range $sizes }}
      {{- if lt $bytes (include "howdah.bytes" . | int64) }}
        {{- fail (printf "%s.size: a volume cannot shrink from %s to %s; keep the size, or create a new release from a backup" $it.value . $it.size) }}
      {{- end }}
    {{- end }}
    {{- with $template }}
      {{- $grows := gt $bytes (include "howdah.bytes" .spec.resources.requests.storage | int64) }}
      {{- if or (and $grows (not $v.rbac.create)) (ne (.spec.storageClassName | default "") ($it.storageClass | default "")) }}
        {{- fail (printf "%s: Kubernetes cannot change the volumes of the StatefulSet %s; follow \"Larger volumes\" in docs/kubernetes.md" $it.value $set) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
