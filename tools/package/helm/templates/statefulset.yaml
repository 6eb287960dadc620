{{- $name := include "quoring.name" . -}}
{{- $secrets := dict "tls" .Values.tls.existingSecret "encryption" .Values.encryption.existingSecret -}}
{{- include "quoring.checkSize" . -}}
{{- range $isRead := ternary (list false true) (list false) (gt (int .Values.readReplicas) 0) }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ ternary (include "quoring.readName" .) $name $isRead }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "quoring.labels" . | nindent 4 }}
spec:
  replicas: {{ ternary .Values.readReplicas .Values.replicas $isRead }}
  serviceName: {{ $name }}-nodes
  # No pod is ready before a majority runs.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: {{- include (ternary "quoring.readSelector" "quoring.selector" $isRead) . | nindent 6 }}
  template:
    metadata:
      labels: {{- include (ternary "quoring.readSelector" "quoring.selector" $isRead) . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      serviceAccountName: {{ $name }}
      # A service named quoring would add QUORING_* variables.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity: {{ include "quoring.affinity" . }}
      priorityClassName: {{ quote .Values.priorityClassName }}
      topologySpreadConstraints:
        {{- range $key, $policy := dict "topology.kubernetes.io/zone" .Values.spread.zones "kubernetes.io/hostname" .Values.spread.hosts }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $policy }}
          labelSelector:
            matchLabels: {{- include "quoring.selector" $ | nindent 14 }}
            # The voters are spread by themselves.
            matchExpressions: [{ key: quoring/role, operator: {{ ternary "Exists" "DoesNotExist" $isRead }} }]
        {{- end }}
      containers:
        - name: quoring
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [quoring]
          args: {{- include "quoring.args" . | trim | nindent 12 }}
            {{- if $isRead }}
            - --read-replica=yes
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: POD_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - name: QUORING_REQUIREPASS
              valueFrom: { secretKeyRef: { name: {{ include "quoring.secret" . | quote }}, key: password } }
            - name: QUORING_CLUSTER_TOKEN
              valueFrom: { secretKeyRef: { name: {{ include "quoring.secret" . | quote }}, key: cluster-token } }
            {{- if .Values.tls.existingSecret }}
            # For quoring-ctl.
            - { name: QUORING_AT, value: "$(POD_NAME).{{ include "quoring.domain" . }}:6379" }
            - { name: QUORING_CACERT, value: /etc/quoring/tls/ca.crt }
            - { name: QUORING_CERT, value: /etc/quoring/tls/tls.crt }
            - { name: QUORING_KEY, value: /etc/quoring/tls/tls.key }
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- with .Values.archive.existingSecret }}
          envFrom:
            - secretRef: { name: {{ . | quote }} }
          {{- end }}
          ports:
            - { name: client, containerPort: 6379 }
            - { name: peer, containerPort: 16379 }
            - { name: metrics, containerPort: 9121 }
          # Passes while the data loads, so no startup probe is needed.
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /syncedz, port: metrics }
            timeoutSeconds: 5
            periodSeconds: 1
          # The service must stop sending connections before the node stops listening.
          lifecycle:
            preStop:
              exec: { command: [sleep, {{ dig "preStopSeconds" 5 .Values.AsMap | quote }}] }
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            - { name: scripts, mountPath: /etc/quoring/scripts, readOnly: true }
            {{- range $volume, $secret := $secrets }}
            {{- if $secret }}
            - { name: {{ $volume }}, mountPath: /etc/quoring/{{ $volume }}, readOnly: true }
            {{- end }}
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: scripts, configMap: { name: {{ $name }}-scripts } }
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - { name: {{ $volume }}, secret: { secretName: {{ $secret | quote }}, defaultMode: 0440 } }
        {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
{{- end }}
{{- end }}
