{{- define "quoring.name" -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) (contains .Chart.Name .Release.Name) -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" $name) -}}
  {{- fail (printf "%q is not a valid service name: set fullnameOverride" $name) -}}
{{- end -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "quoring.selector" -}}
app.kubernetes.io/name: {{ quote .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The name of the read replicas' StatefulSet and Service. */}}
{{- define "quoring.readName" -}}
{{ include "quoring.name" . | trunc 47 | trimSuffix "-" }}-read
{{- end -}}

{{- define "quoring.readSelector" -}}
{{ include "quoring.selector" . }}
quoring/role: read-replica
{{- end -}}

{{- define "quoring.labels" -}}
{{ include "quoring.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "quoring.secret" -}}
{{ .Values.auth.existingSecret | default (include "quoring.name" .) }}
{{- end -}}

{{/* The DNS domain of the pods. */}}
{{- define "quoring.domain" -}}
{{ include "quoring.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The server's flags. They do not depend on `replicas`, so scaling restarts no pod. */}}
{{- define "quoring.args" -}}
{{- $name := include "quoring.name" . -}}
{{- $domain := include "quoring.domain" . -}}
{{- $founders := list -}}
{{- range until 3 -}}
  {{- $founders = append $founders (printf "%s-%d.%s:16379" $name . $domain) -}}
{{- end -}}
{{- $flags := dict
  "dir" "/data/node"
  "bind" "0.0.0.0 -::*"
  "metrics-port" 9121
  "node-name" "$(POD_NAME)"
  "advertise" (printf "$(POD_NAME).%s" $domain)
  "zone" "$(POD_ZONE)"
  "join" (join "," $founders)
  "auto-init" (printf "command:sh /etc/quoring/scripts/record-founding %s-founding" $name)
  "auto-rejoin" true
  "shards" .Values.shards
  "cores-max" .Values.cores
  "maxmemory" .Values.maxmemory -}}
{{- if .Values.tls.existingSecret -}}
  {{- $flags = merge (dict
    "port" "0"
    "tls-port" 6379
    "tls-cert-file" "/etc/quoring/tls/tls.crt"
    "tls-key-file" "/etc/quoring/tls/tls.key"
    "tls-ca-cert-file" "/etc/quoring/tls/ca.crt"
    "tls-auth-clients" .Values.tls.authClients
    "tls-auto-reload-interval" 60) $flags -}}
{{- end -}}
{{- if .Values.encryption.existingSecret -}}
  {{- $_ := set $flags "encryption-key" "file:/etc/quoring/encryption/key" -}}
{{- end -}}
{{- with .Values.archive.location -}}
  {{- $_ := set $flags "archive" . -}}
{{- end -}}
{{- range $flag, $value := .Values.config -}}
  {{- $_ := set $flags $flag $value -}}
{{- end -}}
{{- range $flag, $value := $flags }}
- --{{ $flag }}
  {{- if kindIs "bool" $value }}
- {{ ternary "yes" "no" $value | quote }}
  {{- else if kindIs "float64" $value }}
- {{ int64 $value | quote }}
  {{- else }}
- {{ quote $value }}
  {{- end }}
{{- end }}
{{- end -}}

{{/*
"true" if no two pods may share a machine. An upgrade keeps the installation's choice, since a pod
whose volume is bound to a shared machine could not be scheduled again.
*/}}
{{- define "quoring.onePerHost" -}}
{{- $service := lookup "v1" "Service" .Release.Namespace (printf "%s-nodes" (include "quoring.name" .)) -}}
{{- if kindIs "bool" .Values.spread.onePerHost -}}
  {{- .Values.spread.onePerHost -}}
{{- else if ne .Values.spread.hosts "DoNotSchedule" -}}
  false
{{- else if $service -}}
  {{- dig "metadata" "annotations" "quoring/one-per-host" "false" $service -}}
{{- else -}}
  {{- .Release.IsInstall -}}
{{- end -}}
{{- end -}}

{{/* The value `affinity`, with the rule of `quoring.onePerHost`. */}}
{{- define "quoring.affinity" -}}
{{- $affinity := deepCopy .Values.affinity -}}
{{- if eq (include "quoring.onePerHost" .) "true" -}}
  {{- $key := "requiredDuringSchedulingIgnoredDuringExecution" -}}
  {{- $selector := dict "matchLabels" (include "quoring.selector" . | fromYaml) -}}
  {{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
  {{- $rules := append (dig "podAntiAffinity" $key list $affinity) $rule -}}
  {{- $affinity = mergeOverwrite $affinity (dict "podAntiAffinity" (dict $key $rules)) -}}
{{- end -}}
{{- toJson $affinity -}}
{{- end -}}

{{/* Kubernetes refuses a new size in a StatefulSet. This stops the upgrade first, with the steps. */}}
{{- define "quoring.checkSize" -}}
{{- $size := .Values.persistence.size -}}
{{- range $name := list (include "quoring.name" .) (include "quoring.readName" .) -}}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $name -}}
  {{- $stored := (first .spec.volumeClaimTemplates).spec.resources.requests.storage -}}
  {{- /* Sizes in different units may be equal. */ -}}
  {{- if and (ne $stored $size) (eq (regexFind "[^0-9]+" $stored) (regexFind "[^0-9]+" $size)) -}}
    {{- $kubectl := printf "kubectl -n %s" $.Release.Namespace -}}
    {{- $patch := dict "spec" (dict "resources" (dict "requests" (dict "storage" $size))) | toJson -}}
    {{- $steps := list (printf "persistence.size is %s now. Run these, which restart no pod, and repeat the upgrade:" $stored) -}}
    {{- range until (int .spec.replicas) -}}
      {{- $steps = append $steps (printf "%s patch pvc data-%s-%d -p '%s'" $kubectl $name . $patch) -}}
    {{- end -}}
    {{- fail (append $steps (printf "%s delete statefulset %s --cascade=orphan" $kubectl $name) | join "\n  ") -}}
  {{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
