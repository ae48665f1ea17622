apiVersion: v1
kind: ConfigMap
metadata: {{- include "howdah.metadata" (list $ "") | nindent 2 }}
data:
  {{- include "howdah.files" . | nindent 2 }}
  {{- include "howdah.poolerFiles" . | nindent 2 }}
{{- range $suffix, $volumes := include "howdah.volumes" . | fromYaml }}
{{- $component := empty $suffix | ternary "server" "witness" }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "howdah.metadata" (list $ $suffix) | nindent 2 }}
spec:
  serviceName: {{ include "howdah.name" $ | quote }}
  replicas: {{ if $.Values.hibernate }}0{{ else if $suffix }}1{{ else }}{{ int $.Values.instances }}{{ end }}
  ordinals: { start: 1 }
  # A new cluster waits for all its members, and a stopped one for a majority.
  podManagementPolicy: Parallel
  updateStrategy:
    {{- if or $suffix (ne $.Values.primaryUpdateStrategy "unsupervised") }}
    # The leader or the operator replaces these pods.
    type: OnDelete
    {{- else }}
    type: RollingUpdate
    # Without a partition, a pod that is deleted during an update could return with the previous values.
    rollingUpdate: { partition: 0 }
    {{- end }}
  selector:
    matchLabels:
      {{- include "howdah.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  template: {{- include "howdah.memberPod" (list $ $component (include "howdah.revision" (list $ $component))) | nindent 4 }}
  volumeClaimTemplates:
    {{- range $name, $it := $volumes }}
    - metadata: { name: {{ $name }}{{ with $it.labels }}, labels: {{ toJson . }}{{ end }} }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ include "howdah.initialSize" (list $ (print (include "howdah.name" $) $suffix) $name $it) }} } }
        {{- with $it.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
    {{- end }}
{{- end }}
{{- if and .Values.podDisruptionBudget.enabled (gt (int .Values.instances) 1) }}
---
# The primary has no budget of its own, which would block a drain: it hands over when it is evicted.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "howdah.metadata" (list $ "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector: {{- include "howdah.memberSelector" . | nindent 4 }}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "howdah.metadata" (list $ "") | nindent 2 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "howdah.metadata" (list $ "") | nindent 2 }}
{{- $release := include "howdah.release.json" . | fromJson }}
{{- $read := list }}
{{- range $release.passwords }}{{ $read = append $read .secret }}{{ end }}
{{- $written := list }}
{{- range $read }}{{ if get $release.secrets . }}{{ $written = append $written . }}{{ end }}{{ end }}
{{- $claims := list }}
{{- range $release.volumes }}{{ $claims = concat $claims .claims }}{{ end }}
rules:
  - { apiGroups: [""], resources: [pods], verbs: [get, patch], resourceNames: {{ include "howdah.possiblePods" . }} }
  {{- if not $release.supervised }}
  - { apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: {{ include "howdah.members" . }} }
  {{- end }}
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ include "howdah.statefulSets" . }} }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, patch], resourceNames: {{ toJson $claims }} }
  - { apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ quote $release.scope }}] }
  - { apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: {{ toJson $read }} }
  {{- with $written }}
  # Keys such as `uri` follow the password.
  - { apiGroups: [""], resources: [secrets], verbs: [patch], resourceNames: {{ toJson . }} }
  {{- end }}
  - { apiGroups: [""], resources: [events], verbs: [create] }
  # They have the zones of the nodes.
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- include "howdah.metadata" (list $ "") | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "howdah.name" . | quote }} }
subjects: [{ kind: ServiceAccount, name: {{ include "howdah.name" . | quote }} }]
{{- end }}
