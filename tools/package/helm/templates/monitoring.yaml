{{- $job := printf "%s/%s" .Release.Namespace (include "quoring.name" .) }}
{{- if .Values.monitoring.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "quoring.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "quoring.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - { targetLabel: job, replacement: {{ $job }} }
        # A pod's address changes at each start.
        - { targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- if .Values.monitoring.prometheusRule }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "quoring.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
{{- /* Limits every series to this release. */}}
{{- $rules := regexReplaceAll `\b(quoring_\w+)\{` (.Files.Get "files/alerts.yml") `${1}{job="quoring",` }}
{{- $rules = regexReplaceAll `\b(quoring_\w+)([^\w{])` $rules `${1}{job="quoring"}${2}` }}
spec: {{- $rules | replace `job="quoring"` (printf "job=%q" $job) | fromYaml | toYaml | nindent 2 }}
{{- end }}
