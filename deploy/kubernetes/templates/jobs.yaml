{{/* The Jobs run `howdah chart`. Their rights exist only while they run. A Job that has failed remains, with its log. */}}
{{- define "howdah.hook" -}}
annotations:
  helm.sh/hook: {{ first . }}
  helm.sh/hook-weight: {{ last . | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
  helm.sh/hook-output-log-policy: hook-failed
{{- end }}

{{- $before := "pre-install,pre-upgrade,pre-rollback" }}
{{- $after := "post-install,post-upgrade,post-rollback" }}
{{- $always := list (print $before "," $after) 0 }}
{{- $steps := dict "prepare" (list $before 2) }}
{{- if .Values.rbac.create }}{{ $_ := set $steps "secrets" (list $before 1) }}{{ end }}
{{- if not .Values.hibernate }}{{ $_ := set $steps "finish" (list $after 1) }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "howdah.metadata" (list $ "-jobs") | nindent 2 }}
  {{- include "howdah.hook" $always | nindent 2 }}
data: {{- include "howdah.files" . | nindent 2 }}
{{- if .Values.rbac.create }}
{{- $release := include "howdah.release.json" . | fromJson }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "howdah.metadata" (list $ "-jobs") | nindent 2 }}
  {{- include "howdah.hook" $always | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "howdah.metadata" (list $ "-jobs") | nindent 2 }}
  {{- include "howdah.hook" $always | nindent 2 }}
rules:
  # Kubernetes cannot limit a creation to names.
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames: {{ append (keys $release.secrets | sortAlpha) $release.ca_secret | toJson }}
  - { apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: [{{ quote $release.raft_secret }}] }
  {{- with $release.witness }}
  - { apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: [{{ . }}] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "howdah.metadata" (list $ "-jobs") | nindent 2 }}
  {{- include "howdah.hook" $always | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-jobs }
subjects: [{ kind: ServiceAccount, name: {{ .Release.Name }}-jobs }]
{{- end }}
{{- range $step, $when := $steps }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "howdah.metadata" (list $ (print "-" $step)) | nindent 2 }}
  {{- include "howdah.hook" $when | nindent 2 }}
spec:
  # A refusal is final, but a failover can interrupt the last step.
  backoffLimit: {{ eq $step "finish" | ternary 2 0 }}
  activeDeadlineSeconds: {{ int $.Values.jobs.activeDeadlineSeconds }}
  template:
    metadata:
      labels:
        {{- include "howdah.selector" $ | nindent 8 }}
        app.kubernetes.io/component: job
      annotations: {{ toJson $.Values.jobs.podAnnotations }}
    spec:
      {{- include "howdah.pod" $ | nindent 6 }}
      {{- if $.Values.rbac.create }}
      serviceAccountName: {{ $.Release.Name }}-jobs
      {{- end }}
      affinity: { nodeAffinity: {{ toJson $.Values.nodeAffinity }} }
      automountServiceAccountToken: {{ $.Values.rbac.create }}
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: {{ $step }}
          {{- include "howdah.container" $ | nindent 10 }}
          args: [howdah, chart, {{ $step }}, /values/new, /values/installed]
          # The Job checks the configuration as the first member would read it.
          env: {{ prepend $.Values.env (dict "name" "HOWDAH_NAME" "value" (print $.Release.Name "-1")) | toJson }}
          resources: {{ toJson $.Values.jobs.resources }}
          volumeMounts:
            - { name: new, mountPath: /values/new }
            - { name: installed, mountPath: /values/installed }
            {{- include "howdah.mounts" $ | nindent 12 }}
      volumes:
        - { name: new, configMap: { name: {{ $.Release.Name }}-jobs } }
        - { name: installed, configMap: { name: {{ $.Release.Name | quote }}, optional: true } }
        {{- include "howdah.podVolumes" (list $ true) | nindent 8 }}
{{- end }}
