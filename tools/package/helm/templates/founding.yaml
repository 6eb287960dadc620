# The first pod writes this record once. Like the volumes, it outlives the release.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quoring.name" . }}-founding
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quoring.name" . }}-scripts
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
data: {{- (.Files.Glob "files/record-founding").AsConfig | nindent 2 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "quoring.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "quoring.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ include "quoring.name" . }}-founding]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "quoring.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "quoring.name" . }} }
subjects:
  - { kind: ServiceAccount, name: {{ include "quoring.name" . }}, namespace: {{ quote .Release.Namespace }} }
