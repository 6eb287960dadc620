apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quoring.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quoring.selector" . | nindent 6 }}
    # Read replicas do not count towards the majority.
    matchExpressions: [{ key: quoring/role, operator: DoesNotExist }]
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quoring.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "quoring.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "quoring.selector" . | nindent 14 }}
    {{- with .Values.networkPolicy.clients }}
    - from: {{ toJson . }}
      ports:
        - port: 6379
        {{- $config := $.Values.config }}
        {{- with int (get $config "cluster-replica-port-offset") }}
        - port: {{ add 6379 . }}
        {{- end }}
        {{- with int (get $config "sentinel-port") }}
        - port: {{ . }}
        {{- end }}
        {{- if eq (get $config "cluster-endpoint") "core" }}
        {{- range until (int $.Values.cores) }}
        - port: {{ add 6379 (mul (add1 .) (get $config "cluster-port-step" | default 10)) }}
        {{- end }}
        {{- end }}
    {{- end }}
    {{- with .Values.networkPolicy.monitors }}
    - from: {{ toJson . }}
      ports: [{ port: 9121 }]
    {{- end }}
{{- end }}
