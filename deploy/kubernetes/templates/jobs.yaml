{{/*
The Jobs run `howdah chart`, and wait for no member. A rollback has none, because Helm cannot continue after one has failed
there. Without hooks, as with `kubectl apply`, they run beside the pods, and each change gives them a new name. They also do
so while a parent chart has yet to create a Secret, because Helm creates nothing else before the hooks have ended.
*/}}
{{- define "howdah.hook" -}}
{{- if not (include "howdah.awaitsSecret" (first .)) -}}
annotations:
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-weight: {{ quote (last .) }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
  helm.sh/hook-output-log-policy: hook-failed
{{- end }}
{{- end }}

{{- define "howdah.jobScript" -}}
case $(howdah --version) in *" 0."[1-5].*)
  echo "this chart needs an image with Howdah 0.6.0 or later; set the value image" >&2; exit 1
esac
[ "$0" != prepare ] || [ ! -e /values/new/pooler.sh ] || bash /values/new/pooler.sh check /values/{new,installed}/pooler-rw.ini || exit
exec howdah chart "$0" /values/new /values/installed
{{- end }}

{{- $steps := dict "prepare" 2 }}
{{- if .Values.rbac.create }}{{ $_ := set $steps "secrets" 1 }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "howdah.metadata" (list $ "-jobs") | nindent 2 }}
  {{- include "howdah.hook" (list $ 0) | nindent 2 }}
data:
  {{- include "howdah.files" . | nindent 2 }}
  {{- include "howdah.poolerFiles" . | nindent 2 }}
{{- if .Values.rbac.create }}
{{- $release := include "howdah.release.json" . | fromJson }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "howdah.metadata" (list $ "-jobs") | nindent 2 }}
  {{- include "howdah.hook" (list $ 0) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "howdah.metadata" (list $ "-jobs") | nindent 2 }}
  {{- include "howdah.hook" (list $ 0) | nindent 2 }}
rules:
  # Kubernetes cannot limit a creation to names.
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, patch]
    resourceNames: {{ append (keys $release.secrets | sortAlpha) $release.ca_secret | toJson }}
  - { apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: [{{ quote $release.raft_secret }}] }
  - { apiGroups: [""], resources: [pods], verbs: [get, patch], resourceNames: {{ include "howdah.possiblePods" . }} }
  # For larger volumes. The pods and the claims remain, and get annotations that keep Argo CD from deleting them.
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get, delete], resourceNames: {{ include "howdah.statefulSets" . }} }
  {{- $claims := list }}
  {{- range $volume := $release.volumes }}
    {{- range until 50 }}{{ $claims = append $claims (printf "%s-%s-%d" $volume.name $volume.stateful_set (add1 .)) }}{{ end }}
  {{- end }}
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, patch], resourceNames: {{ toJson $claims }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "howdah.metadata" (list $ "-jobs") | nindent 2 }}
  {{- include "howdah.hook" (list $ 0) | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "howdah.name" . }}-jobs }
subjects: [{ kind: ServiceAccount, name: {{ include "howdah.name" . }}-jobs }]
{{- end }}
{{- range $step, $when := $steps }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "howdah.metadata" (list $ (printf "-%s-%s" $step (toJson (list $.Values $.Chart.Version) | sha256sum | trunc 6))) | nindent 2 }}
  {{- include "howdah.hook" (list $ $when) | nindent 2 }}
spec:
  # A refusal is final.
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  activeDeadlineSeconds: {{ int $.Values.jobs.activeDeadlineSeconds }}
  template:
    metadata:
      labels:
        {{- include "howdah.selector" $ | nindent 8 }}
        app.kubernetes.io/component: job
        {{- with $.Values.jobs.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations: {{ toJson $.Values.jobs.podAnnotations }}
    spec:
      {{- include "howdah.pod" (list $ $.Values) | nindent 6 }}
      {{- if $.Values.rbac.create }}
      serviceAccountName: {{ include "howdah.name" $ }}-jobs
      {{- end }}
      affinity: { nodeAffinity: {{ toJson $.Values.nodeAffinity }} }
      automountServiceAccountToken: {{ $.Values.rbac.create }}
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: {{ $step }}
          {{- include "howdah.container" $ | nindent 10 }}
          args: [bash, -c, {{ include "howdah.jobScript" $ | toJson }}, {{ $step }}]
          # The Job checks the configuration as the first member would read it.
          env: {{ prepend $.Values.env (dict "name" "HOWDAH_NAME" "value" (print (include "howdah.name" $) "-1")) | toJson }}
          resources: {{ toJson $.Values.jobs.resources }}
          volumeMounts:
            - { name: new, mountPath: /values/new }
            - { name: installed, mountPath: /values/installed }
            {{- include "howdah.mounts" $ | nindent 12 }}
      volumes:
        - { name: new, configMap: { name: {{ include "howdah.name" $ }}-jobs } }
        - { name: installed, configMap: { name: {{ include "howdah.name" $ | quote }}, optional: true } }
        {{- include "howdah.podVolumes" (list $ true) | nindent 8 }}
{{- end }}
{{- if and (eq .Values.primaryUpdateStrategy "standbysFirst") (not .Values.hibernate) }}
---
# It ends when all pods are up to date, so that tools can wait for that. It is no hook, so a rollback has it, too.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "howdah.metadata" (list $ (printf "-update-%s" (toJson (list $.Values $.Chart.Version $.Release.Revision) | sha256sum | trunc 6))) | nindent 2 }}
  # After a return to earlier values, their Job can still exist, and be complete.
  annotations: { argocd.argoproj.io/sync-options: "Force=true,Replace=true" }
spec:
  template:
    metadata:
      labels:
        {{- include "howdah.selector" $ | nindent 8 }}
        app.kubernetes.io/component: job
        {{- with $.Values.jobs.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations: {{ toJson $.Values.jobs.podAnnotations }}
    spec:
      {{- include "howdah.pod" (list $ $.Values) | nindent 6 }}
      serviceAccountName: {{ include "howdah.name" $ | quote }}
      affinity: { nodeAffinity: {{ toJson $.Values.nodeAffinity }} }
      restartPolicy: OnFailure
      terminationGracePeriodSeconds: 1
      containers:
        - name: update
          {{- include "howdah.container" $ | nindent 10 }}
          args: [bash, -c, {{ include "howdah.jobScript" $ | toJson }}, update]
          resources: {{ toJson $.Values.jobs.resources }}
          volumeMounts: [{ name: new, mountPath: /values/new }, { name: tmp, mountPath: /tmp }]
      volumes:
        - { name: new, configMap: { name: {{ include "howdah.name" $ | quote }} } }
        - { name: tmp, emptyDir: { medium: Memory } }
{{- end }}
