{{/* It begins the names of all objects. */}}
{{- define "howdah.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* The name of the cluster. */}}
{{- define "howdah.scope" -}}
{{ (.Values.site).joins | default (include "howdah.name" .) }}
{{- end }}

{{- define "howdah.site" -}}
{{ (.Values.site).name | default "main" }}
{{- end }}

{{- define "howdah.selector" -}}
app.kubernetes.io/name: howdah
app.kubernetes.io/instance: {{ include "howdah.name" . | quote }}
{{- end }}

{{/* The servers and the witness, but not the Jobs. */}}
{{- define "howdah.memberSelector" -}}
matchLabels: {{- include "howdah.selector" . | nindent 2 }}
matchExpressions: [{ key: app.kubernetes.io/component, operator: In, values: [server, witness] }]
{{- end }}

{{/* Arguments: the root, and what follows the cluster's name. The result ends within the labels. */}}
{{- define "howdah.metadata" -}}
{{- $ := first . -}}
name: {{ print (include "howdah.name" $) (last .) | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels: {{- include "howdah.selector" $ | nindent 2 }}
{{- end }}

{{/* This and the other templates that compute values return JSON or YAML. */}}
{{- define "howdah.servers" -}}
{{- range until (int .Values.instances) }}
- {{ include "howdah.name" $ }}-{{ add1 . }}
{{- end }}
{{- end }}

{{- define "howdah.witness" -}}
{{ if .Values.witness.enabled }}{{ include "howdah.name" . }}-witness-1{{ end }}
{{- end }}

{{- define "howdah.members" -}}
{{ append (include "howdah.servers" . | fromYamlArray) (include "howdah.witness" .) | compact | toJson }}
{{- end }}

{{/* All pods that the release can have. A Role must also name those that are being deleted. */}}
{{- define "howdah.possiblePods" -}}
{{- $names := list (print (include "howdah.name" $) "-witness-1") }}
{{- range until 50 }}{{ $names = append $names (printf "%s-%d" (include "howdah.name" $) (add1 .)) }}{{ end }}
{{- toJson $names }}
{{- end }}

{{- define "howdah.statefulSets" -}}
{{ list (include "howdah.name" .) (print (include "howdah.name" .) "-witness") | toJson }}
{{- end }}

{{- define "howdah.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The Services for clients. Each routes to a proxy, which finds the right server even if a label is out of date. */}}
{{- define "howdah.services" -}}
{{- $writes := (.Values.site).peers | empty | ternary "howdah/role: primary" "howdah/writes: 'true'" }}
rw: { port: 5000, labels: { {{ $writes }} } }
ro: { port: 5001, labels: { howdah/role: replica } }
r: { port: 5002, labels: { howdah/reachable: "true" } }
{{- if .Values.pooler.enabled }}
pooler-rw: { port: 6432, labels: { {{ $writes }} }, pools: rw }
{{- if .Values.pooler.readOnly }}
pooler-ro: { port: 6433, labels: { howdah/role: replica }, pools: ro }
{{- end }}
{{- end }}
{{- end }}

{{/*
The keys of Secrets that the release uses, by the names of their files. `value` says where the values name the Secret.
The leader reads those with a `role` from the API, so that a new role needs no new pods.
*/}}
{{- define "howdah.secrets" -}}
{{- $v := .Values }}
{{- $all := dict
  "raft" (dict "value" "raft" "name" $v.raft.existingSecret)
  "superuser" (dict "value" "superuser" "name" $v.superuser.existingSecret "user" "postgres")
  "app" (dict "value" "app" "name" $v.app.existingSecret "user" $v.app.owner "role" $v.app.owner) }}
{{- if $v.pooler.enabled }}
  {{- $_ := set $all "pooler" (dict "value" "pooler" "name" $v.pooler.existingSecret) }}
{{- end }}
{{- range $name, $role := $v.roles }}
  {{- if and (dig "login" true $role) (ne $name $v.app.owner) }}
    {{- $file := print "role-" (regexReplaceAll "[^a-z0-9]+" (lower $name) "-") | trimAll "-" }}
    {{- if hasKey $all $file }}
      {{- fail (printf "the roles %s and %s would share a Secret; rename one of them" (get $all $file).role $name) }}
    {{- end }}
    {{- $_ := set $all $file (dict "value" (print "roles." $name) "name" $role.existingSecret "user" $name "role" $name) }}
  {{- end }}
{{- end }}
{{- range $file, $it := $all }}
  {{- $_ := mergeOverwrite $it (dict "key" "password" "generated" (empty $it.name) "value" (print $it.value ".existingSecret")) }}
  {{- $_ := set $it "name" ($it.name | default (printf "%s-%s" (include "howdah.name" $) $file)) }}
{{- end }}
{{- with ($v.standbyOf).existingSecret }}
  {{- $_ := set $all "standbyOf" (dict "value" "standbyOf.existingSecret" "name" . "key" "password") }}
{{- end }}
{{- with ($v.tls).existingSecret }}
  {{- range $key := list "tls.crt" "tls.key" }}
    {{- $_ := set $all $key (dict "value" "tls.existingSecret" "name" $v.tls.existingSecret "key" $key) }}
  {{- end }}
{{- end }}
{{- if $v.backup.destinationPath }}
  {{- range $prefix, $store := dict "" $v.backup "second." ($v.backup.second | default dict) }}
    {{- $s3 := $store.s3Credentials | default dict }}
    {{- range $key, $it := dict "endpointCA" $store.endpointCA "encryptionKey" $store.encryptionKey
      "s3Credentials.accessKeyId" $s3.accessKeyId "s3Credentials.secretAccessKey" $s3.secretAccessKey }}
      {{- if $it }}{{ $_ := set $all (print $prefix $key) (merge (dict "value" (print "backup." $prefix $key)) $it) }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* The volumes of each StatefulSet, by what follows the cluster's name. */}}
{{- define "howdah.volumes" -}}
"":
  data: {{ merge (dict "value" "storage") .Values.storage | toJson }}
  {{- if .Values.walStorage.enabled }}
  wal: {{ merge (dict "value" "walStorage") .Values.walStorage | toJson }}
  {{- end }}
{{- if .Values.witness.enabled }}
"-witness":
  data: {{ merge (dict "value" "witness.storage") .Values.witness.storage | toJson }}
{{- end }}
{{- end }}

{{/*
The size in the template of a claim. Kubernetes cannot change it, so the leader enlarges the claims instead. Arguments: the
root, the name of the StatefulSet, that of the volume, and its values.
*/}}
{{- define "howdah.initialSize" -}}
{{- $size := (last .).initialSize | default (last .).size }}
{{- $volume := index . 2 }}
{{- range dig "spec" "volumeClaimTemplates" list (lookup "apps/v1" "StatefulSet" (first .).Release.Namespace (index . 1)) }}
  {{- $installed := .spec.resources.requests.storage }}
  {{- if and (eq .metadata.name $volume) (ne (include "howdah.bytes" $installed) (include "howdah.bytes" $size)) }}
    {{- $size = $installed }}
  {{- end }}
{{- end }}
{{- $size }}
{{- end }}
