{{- $services := include "howdah.services" . | fromYaml -}}
apiVersion: v1
kind: Service
metadata: {{- include "howdah.metadata" (list $ "") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "howdah.selector" . | nindent 4 }}
  ports: [{ name: rest, port: 8008, targetPort: rest }]
{{- range include "howdah.members" . | fromJsonArray }}
---
# The address of a member. The name of its pod would lead to the previous pod for as long as it is cached.
apiVersion: v1
kind: Service
metadata: {{- include "howdah.metadata" (list $ (trimPrefix (include "howdah.name" $) .)) | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: {{ . }} }
  ports:
    - { name: postgres, port: 5432, appProtocol: tcp }
    - { name: tls-control, port: 7432 }
    - { name: udp-beats, port: 7432, protocol: UDP }
    - { name: rest, port: 8008 }
    - { name: tls-backup, port: 8432 }
{{- end }}
{{- range $suffix, $it := $services }}
---
apiVersion: v1
kind: Service
{{- $service := mergeOverwrite (deepCopy $.Values.service) (dig "overrides" $suffix dict $.Values.service) }}
metadata: {{- include "howdah.metadata" (list $ (print "-" $suffix)) | nindent 2 }}
  annotations: {{ toJson $service.annotations }}
spec:
  type: {{ $service.type }}
  {{- with $service.ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  {{- if and (eq $suffix "rw") $.Values.rbac.create }}
  # Only the label counts. A pod is also not ready while one of its sidecars is down.
  publishNotReadyAddresses: true
  {{- end }}
  {{- if has $suffix (list "ro" "r") }}
  # The further connections of a client, such as those of `pg_dump --jobs`, must reach the same server.
  sessionAffinity: ClientIP
  {{- end }}
  selector:
    {{- include "howdah.selector" $ | nindent 4 }}
    app.kubernetes.io/component: server
    {{- if $.Values.rbac.create }}
    {{- toYaml $it.labels | nindent 4 }}
    {{- end }}
  ports: [{ name: postgres, port: 5432, appProtocol: tcp, targetPort: {{ $it.port }} }]
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "howdah.metadata" (list $ "") | nindent 2 }}
spec:
  podSelector: {{- include "howdah.memberSelector" . | nindent 4 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "howdah.selector" . | nindent 14 }}
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports:
        - port: 5432
        {{- range $services }}
        - port: {{ .port }}
        {{- end }}
    {{- end }}
    {{- with .Values.networkPolicy.sites }}
    - from: {{ toJson . }}
    {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{ toJson . }}
      ports: [{ port: 8008 }]
    {{- end }}
{{- end }}
