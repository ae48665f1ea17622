{{/*
Changes whenever Kubernetes must replace these pods. The members and the settings are not a part of it. Arguments: the root,
and `server` or `witness`.
*/}}
{{- define "howdah.revision" -}}
r{{ include "howdah.memberPod" (append . "") | fromYaml | toJson | sha256sum | trunc 7 }}
{{- end }}

{{/* What the pods of members and of Jobs have in common. Arguments: the root, and the values for the placement. */}}
{{- define "howdah.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson (first .).Values.podSecurityContext }}
# The names of the members are complete, so no search domain must delay their lookup.
dnsConfig: { options: [{ name: ndots, value: "3" }] }
{{- range $key, $value := pick (last .) "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "howdah.container" -}}
image: {{ .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
{{- end }}

{{- define "howdah.mounts" -}}
- { name: secrets, mountPath: /run/secrets/howdah }
- { name: tmp, mountPath: /tmp }
{{- range .Values.extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* Arguments: the root, and whether the pod is a Job. A Job starts without a Secret, so that it can report the lack. */}}
{{- define "howdah.podVolumes" -}}
{{- $isJob := last . }}
{{- $ := first . -}}
- name: secrets
  projected:
    defaultMode: 288 # 0440
    sources:
      {{- range $file, $it := include "howdah.secrets" $ | fromJson }}
      {{- if not (and $it.role $.Values.rbac.create) }}
      {{- $startsWithout := and $isJob (or $it.generated (not (include "howdah.awaitsSecret" $))) }}
      - secret: { name: {{ quote $it.name }}, optional: {{ or $startsWithout (hasKey $it "role") }}, items: [{ key: {{ quote $it.key }}, path: {{ $file }} }] }
      {{- end }}
      {{- end }}
- { name: tmp, emptyDir: { medium: Memory } }
{{- range $.Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/*
The rules that spread the members. With minDomains, a member waits instead of joining another one while fewer than three nodes
or zones are available. A strict rule ignores the pods that share their place with a member that cannot leave its volume.
*/}}
{{- define "howdah.spread" -}}
{{- $name := include "howdah.name" . }}
{{- $needsNodes := (dig "data" "release.json" "{}" (lookup "v1" "ConfigMap" .Release.Namespace $name) | fromJson).requires_nodes }}
{{- $spread := .Values.spread }}
{{- if kindIs "bool" $spread.requireNodes }}{{ $needsNodes = $spread.requireNodes }}{{ end }}
{{- /* Without access to the API, no member can set that label. */}}
{{- $isStrict := or .Values.rbac.create (ne (toString $spread.requireNodes) "false") }}
{{- range list
  (dict "key" "kubernetes.io/hostname" "label" "howdah/shares-node" "isStrict" $isStrict "needsThree" $needsNodes)
  (dict "key" "topology.kubernetes.io/zone" "label" "howdah/shares-zone" "isStrict" $spread.requireZones "needsThree" $spread.requireZones) }}
  {{- $selector := include "howdah.memberSelector" $ | fromYaml }}
  {{- $rule := dict "topologyKey" .key "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" "nodeTaintsPolicy" "Honor" "labelSelector" $selector }}
  {{- if .isStrict }}
    {{- $_ := set $rule "whenUnsatisfiable" "DoNotSchedule" }}
    {{- $_ := set $selector "matchExpressions" (append $selector.matchExpressions (dict "key" .label "operator" "DoesNotExist")) }}
  {{- end }}
  {{- if .needsThree }}{{ $_ := set $rule "minDomains" 3 }}{{ end }}
- {{ toJson $rule }}
{{- end }}
{{- end }}

{{/* A service mesh must outlast the member, which hands over when it stops, and must not wait to recognize a protocol. */}}
{{- define "howdah.meshAnnotations" -}}
sidecar.istio.io/nativeSidecar: "true"
config.linkerd.io/proxy-enable-native-sidecar: "true"
config.beta.linkerd.io/proxy-enable-native-sidecar: "true"
config.alpha.linkerd.io/proxy-enable-native-sidecar: "true"
config.linkerd.io/opaque-ports: "5000,5001,5002,5432,6432,6433,7432,8432"
{{- end }}

{{/* Arguments: the root, `server` or `witness`, and the revision. */}}
{{- define "howdah.memberPod" -}}
{{- $component := index . 1 }}
{{- $revision := index . 2 }}
{{- $isServer := eq $component "server" }}
{{- $ := first . }}
{{- $v := $.Values }}
{{- $placement := pick $v "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" "nodeAffinity" }}
{{- range $key, $value := pick $v.witness "nodeSelector" "tolerations" "nodeAffinity" }}
  {{- if and $value (not $isServer) }}{{ $_ := set $placement $key $value }}{{ end }}
{{- end }}
{{- $files := dict "howdah.yml" (include "howdah.podConfig" $) }}
{{- if $isServer }}{{ $files = merge $files (include "howdah.poolerFiles" $ | fromYaml) }}{{ end }}
{{- $annotations := dict "howdah/revision" $revision "kubectl.kubernetes.io/default-container" "postgres" }}
{{- /* While its StatefulSet is replaced, a pod has no owner, and Argo CD would delete it. */}}
{{- $_ := merge $annotations (dict "argocd.argoproj.io/sync-options" "Prune=false" "argocd.argoproj.io/compare-options" "IgnoreExtraneous") }}
{{- range $name, $text := $files }}{{ $_ := set $annotations (print "howdah/" $name) $text }}{{ end -}}
metadata:
  labels: {{ merge (include "howdah.selector" $ | fromYaml) (dict "app.kubernetes.io/component" $component) $v.podLabels | toJson }}
  annotations: {{ merge $annotations $v.podAnnotations (include "howdah.meshAnnotations" $ | fromYaml) | toJson }}
spec:
  {{- include "howdah.pod" (list $ $placement) | nindent 2 }}
  automountServiceAccountToken: {{ $v.rbac.create }}
  serviceAccountName: {{ include "howdah.name" $ | quote }}
  terminationGracePeriodSeconds: {{ int $v.terminationGracePeriodSeconds }}
  topologySpreadConstraints:
    {{- range include "howdah.spread" $ | fromYamlArray }}
    - {{ toJson . }}
    {{- end }}
  affinity:
    nodeAffinity: {{ toJson $placement.nodeAffinity }}
    {{- if $v.spread.onePerNode }}
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector: {{- include "howdah.memberSelector" $ | nindent 12 }}
    {{- end }}
  {{- if and $isServer (or $v.pooler.enabled $v.sidecars) }}
  # As sidecars, they end after the member.
  initContainers:
    {{- range $v.sidecars }}
    - {{ merge (dict "restartPolicy" "Always") . | toJson }}
    {{- end }}
    {{- range $name, $it := include "howdah.services" $ | fromYaml }}
    {{- if $it.pools }}
    - name: {{ $name }}
      restartPolicy: Always
      {{- include "howdah.container" $ | nindent 6 }}
      args: [bash, /etc/howdah/pooler.sh, {{ $it.pools }}]
      resources: {{ toJson $v.pooler.resources }}
      volumeMounts:
        - { name: data, mountPath: /var/lib/postgresql, readOnly: true }
        - { name: data, mountPath: /mnt, subPath: .pooler }
        - { name: config, mountPath: /etc/howdah }
        - { name: sockets, mountPath: /run/postgresql }
        {{- include "howdah.mounts" $ | nindent 8 }}
    {{- end }}
    {{- end }}
  {{- end }}
  containers:
    - name: postgres
      {{- include "howdah.container" $ | nindent 6 }}
      env:
        - { name: HOWDAH_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
        - { name: HOWDAH_CONFIG, value: /etc/howdah/member }
        - { name: HOWDAH_APPLY_FILE, value: /etc/howdah/cluster.yml }
        - { name: HOWDAH_TAGS_NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
        - { name: HOWDAH_WITNESS, value: {{ not $isServer | quote }} }
        - { name: HOWDAH_TAGS_REVISION, value: {{ quote $revision }} }
        {{- range $v.env }}
        - {{ toJson . }}
        {{- end }}
      ports: [{ name: rest, containerPort: 8008 }]
      resources: {{ ternary $v.resources $v.witness.resources $isServer | toJson }}
      {{- if $v.rbac.create }}
      lifecycle: { preStop: { exec: { command: [howdah, chart, leave] } } }
      {{- end }}
      # There is no liveness probe: the guard restarts an agent that hangs, and the kubelet would kill PostgreSQL, too.
      readinessProbe:
        httpGet: { path: /ready, port: rest, scheme: {{ if dig "restapi" "tls" false $v.config }}HTTPS{{ else }}HTTP{{ end }} }
        periodSeconds: 2
        timeoutSeconds: 2
        # A pod that stops must stay in its Services until the next leader has its label.
        failureThreshold: 10
      volumeMounts:
        - { name: data, mountPath: /var/lib/postgresql }
        {{- if and $isServer $v.walStorage.enabled }}
        - { name: wal, mountPath: /var/lib/postgresql-wal }
        {{- end }}
        - { name: config, mountPath: /etc/howdah }
        - { name: sockets, mountPath: /run/postgresql }
        - { name: shm, mountPath: /dev/shm }
        {{- include "howdah.mounts" $ | nindent 8 }}
  volumes:
    - name: config
      projected:
        sources:
          - downwardAPI:
              items:
                {{- range $name, $_ := $files }}
                - path: {{ if eq $name "howdah.yml" }}member/{{ end }}{{ $name }}
                  fieldRef: { fieldPath: "metadata.annotations['howdah/{{ $name }}']" }
                {{- end }}
          - configMap:
              name: {{ include "howdah.name" $ | quote }}
              items:
                - { key: members.yml, path: member/members.yml }
                - { key: cluster.yml, path: cluster.yml }
                - { key: release.json, path: release.json }
    - { name: sockets, emptyDir: { medium: Memory } }
    - { name: shm, emptyDir: { medium: Memory } }
    {{- include "howdah.podVolumes" (list $ false) | nindent 4 }}
{{- end }}

{{/*
Not empty if this chart is a dependency, and a Secret that the pods need may still arrive with the release. The first two
lookups find something unless this is `helm template`; the second is for a namespace that does not exist yet.
*/}}
{{- define "howdah.awaitsSecret" -}}
{{- range $it := include "howdah.secrets" . | fromJson }}
  {{- if not (or $.Chart.IsRoot $it.generated $it.role) }}
    {{- if or (lookup "v1" "ServiceAccount" $.Release.Namespace "default") (lookup "v1" "Namespace" "" "default") }}
      {{- if not (dig "data" $it.key "" (lookup "v1" "Secret" $.Release.Namespace $it.name)) }}yes{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
