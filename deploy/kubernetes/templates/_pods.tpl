{{/* Changes whenever Kubernetes must replace the pods. The members and the settings are not a part of it. */}}
{{- define "howdah.revision" -}}
{{- $parts := list (include "howdah.memberConfig" .) (include "howdah.poolerFiles" .) }}
{{- range list "server" "witness" }}
  {{- $parts = append $parts (include "howdah.memberPod" (list $ . "") | fromYaml) }}
{{- end -}}
r{{ toJson $parts | sha256sum | trunc 7 }}
{{- end }}

{{/* What the pods of members and of Jobs have in common. */}}
{{- define "howdah.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
# The names of the members are complete, so no search domain must delay their lookup.
dnsConfig: { options: [{ name: ndots, value: "3" }] }
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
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
      {{- if or $isJob (not $it.role) }}
      - secret: { name: {{ quote $it.name }}, optional: {{ $isJob }}, items: [{ key: {{ quote $it.key }}, path: {{ $file }} }] }
      {{- end }}
      {{- end }}
- { name: tmp, emptyDir: { medium: Memory } }
{{- range $.Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* Arguments: the root, `server` or `witness`, and the revision. */}}
{{- define "howdah.memberPod" -}}
{{- $component := index . 1 }}
{{- $revision := index . 2 }}
{{- $isServer := eq $component "server" }}
{{- $ := first . }}
{{- $v := $.Values -}}
metadata:
  labels: {{ merge (include "howdah.selector" $ | fromYaml) (dict "app.kubernetes.io/component" $component) $v.podLabels | toJson }}
  annotations: {{ merge (dict "howdah/revision" $revision "kubectl.kubernetes.io/default-container" "postgres") $v.podAnnotations | toJson }}
spec:
  {{- include "howdah.pod" $ | nindent 2 }}
  automountServiceAccountToken: {{ and $isServer $v.rbac.create }}
  serviceAccountName: {{ $.Release.Name | quote }}
  terminationGracePeriodSeconds: {{ int $v.terminationGracePeriodSeconds }}
  topologySpreadConstraints:
    {{- range $key, $otherwise := dict "kubernetes.io/hostname" "DoNotSchedule" "topology.kubernetes.io/zone" "ScheduleAnyway" }}
    - topologyKey: {{ $key }}
      maxSkew: 1
      whenUnsatisfiable: {{ $otherwise }}
      nodeTaintsPolicy: Honor
      labelSelector: {{- include "howdah.memberSelector" $ | nindent 8 }}
    {{- end }}
  affinity:
    nodeAffinity: {{ toJson $v.nodeAffinity }}
    {{- if $v.spread.onePerNode }}
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector: {{- include "howdah.memberSelector" $ | nindent 12 }}
    {{- end }}
  {{- if and $isServer $v.pooler.enabled }}
  # As sidecars, they end after the member.
  initContainers:
    {{- range $name, $it := include "howdah.services" $ | fromYaml }}
    {{- if $it.pools }}
    - name: {{ $name }}
      restartPolicy: Always
      {{- include "howdah.container" $ | nindent 6 }}
      args: [bash, /etc/howdah/pooler.sh, {{ $it.pools }}]
      resources: {{ toJson $v.pooler.resources }}
      readinessProbe: { tcpSocket: { port: {{ $it.port }} }, periodSeconds: 2 }
      volumeMounts:
        - { name: data, mountPath: /var/lib/postgresql, readOnly: true }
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
        - { name: HOWDAH_WITNESS, value: {{ not $isServer | quote }} }
        - { name: HOWDAH_TAGS_REVISION, value: {{ quote $revision }} }
        {{- range $v.env }}
        - {{ toJson . }}
        {{- end }}
      ports: [{ name: rest, containerPort: 8008 }]
      resources: {{ ternary $v.resources $v.witness.resources $isServer | toJson }}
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
    - { name: config, configMap: { name: {{ $.Release.Name | quote }} } }
    - { name: sockets, emptyDir: { medium: Memory } }
    - { name: shm, emptyDir: { medium: Memory } }
    {{- include "howdah.podVolumes" (list $ false) | nindent 4 }}
{{- end }}
