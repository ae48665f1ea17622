{{- with .Values.monitoring }}
{{- if .podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "howdah.metadata" (list $ "") | nindent 2 }}
    {{- with .podMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector: {{- include "howdah.memberSelector" $ | nindent 4 }}
  podMetricsEndpoints:
    - port: rest
      interval: {{ .podMonitor.interval }}
      {{- if dig "restapi" "tls" false $.Values.config }}
      scheme: https
      tlsConfig: { serverName: {{ include "howdah.name" $ }}-r, ca: { secret: { name: {{ include "howdah.name" $ }}-ca, key: ca.crt } } }
      {{- end }}
{{- end }}

{{- /* A cluster that hibernates must not page. */}}
{{- if and .rules.enabled (not $.Values.hibernate) }}
{{- $spec := $.Files.Get "files/monitoring/rules.yml" | required "the chart lacks files/monitoring/rules.yml" | fromYaml }}
{{- $overrides := deepCopy .rules.overrides }}
{{- /* Each release has its own rules, which select only its samples. */}}
{{- $selector := printf "${0}{namespace=%q,scope=%q}" $.Release.Namespace (include "howdah.scope" $) }}
{{- range $group := $spec.groups }}
  {{- $rules := list }}
  {{- range $rule := $group.rules }}
    {{- $own := get $overrides ($rule.alert | default "") | default dict }}
    {{- $_ := unset $overrides ($rule.alert | default "") }}
    {{- $expr := regexReplaceAll "(howdah|patroni)_[\\w:]+" $rule.expr $selector | replace "}{" "," }}
    {{- if hasKey $own "threshold" }}
      {{- $limit := "> [0-9.e* ]+$" }}
      {{- if or (not (regexMatch $limit $expr)) (regexMatch " (and|or) " $expr) }}
        {{- fail (printf "monitoring.rules.overrides: %s has no single threshold; disable it, and write your own rule" $rule.alert) }}
      {{- end }}
      {{- $expr = regexReplaceAll $limit $expr (print "> " (toJson $own.threshold)) }}
    {{- end }}
    {{- $labels := merge (dict "namespace" $.Release.Namespace) (pick $own "severity") }}
    {{- if dig "enabled" true $own }}
      {{- $rules = append $rules (mergeOverwrite $rule (dict "expr" $expr "labels" $labels) (pick $own "for")) }}
    {{- end }}
  {{- end }}
  {{- $_ := set $group "rules" $rules }}
{{- end }}
{{- range $alert, $_ := $overrides }}
  {{- fail (printf "monitoring.rules.overrides: there is no alert %s; docs/alerts.md lists them" $alert) }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "howdah.metadata" (list $ "") | nindent 2 }}
    {{- with .rules.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- toYaml $spec | nindent 2 }}
{{- end }}

{{- if .dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "howdah.metadata" (list $ "-dashboard") | nindent 2 }}
    {{- with .dashboard.labels }}{{ toYaml . | nindent 4 }}{{ end }}
data:
  howdah.json: {{ $.Files.Get "files/monitoring/dashboards/howdah.json" | required "the chart lacks its dashboard" | fromJson | toJson | toJson }}
{{- end }}
{{- end }}
