{{- if not .Values.auth.existingSecret }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace (include "quoring.name" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "quoring.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
data:
  {{- range list "password" "cluster-token" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 32 | b64enc) $stored }}
  {{- end }}
{{- end }}
