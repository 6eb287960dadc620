apiVersion: v1
kind: Service
metadata:
  name: {{ include "quoring.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "quoring.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 6379, targetPort: client }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quoring.name" . }}-nodes
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
  annotations: { quoring/one-per-host: {{ include "quoring.onePerHost" . | quote }} }
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "quoring.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 6379, targetPort: client }
    - { name: peer, port: 16379, targetPort: peer }
{{- if .Values.readReplicas }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quoring.readName" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "quoring.readSelector" . | nindent 4 }}
  ports:
    - { name: client, port: 6379, targetPort: client }
{{- end }}
