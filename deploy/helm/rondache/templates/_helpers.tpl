{{/* A StatefulSet's name may have 52 characters. */}}
{{- define "rondache.name" -}}
{{- $name := contains "rondache" .Release.Name | ternary .Release.Name (printf "%s-rondache" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "rondache.selector" -}}
app.kubernetes.io/name: rondache
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "rondache.invalidatorSelector" -}}
app.kubernetes.io/name: rondache-invalidator
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* The namespace and the labels, to which further labels may be appended. */}}
{{- define "rondache.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- $own := dict "app.kubernetes.io/version" .Chart.AppVersion "app.kubernetes.io/managed-by" .Release.Service }}
  {{- merge $own (include "rondache.selector" . | fromYaml) (.Values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- end -}}

{{- define "rondache.secretName" -}}
{{- .Values.auth.existingSecret | default (include "rondache.name" .) -}}
{{- end -}}

{{/* The ports for clients, as a map from name to number. */}}
{{- define "rondache.clientPorts" -}}
{{- if or (not .Values.tls.secret) .Values.tls.keepPlainPorts }}
redis: 6379
redirect: 7379
replica: 9379
{{- end }}
{{- if .Values.tls.secret }}
tls: 6380
tls-redirect: 7380
tls-replica: 9380
{{- end }}
{{- if (.Values.sentinel).enabled }}
sentinel: 26379
{{- end }}
{{- end -}}

{{/* The data of the chart's secret. Random values are made once for each rendering, and upgrades keep them. */}}
{{- define "rondache.secretData" -}}
{{- if not (hasKey .Release "secretData") -}}
  {{- $auth := .Values.auth -}}
  {{- $data := dict -}}
  {{- if not $auth.existingSecret -}}
    {{- $kept := (lookup "v1" "Secret" .Release.Namespace (include "rondache.name" .)).data | default dict -}}
    {{- range list "password" "cluster-secret" -}}
      {{- $_ := set $data . (get $kept . | default (randAlphaNum 32 | b64enc)) -}}
    {{- end -}}
    {{- with $auth.password }}{{ $_ := set $data "password" (b64enc .) }}{{ end -}}
    {{- with $auth.secondPassword }}{{ $_ := set $data "second-password" (b64enc .) }}{{ end -}}
  {{- end -}}
  {{- $_ := set .Release "secretData" $data -}}
{{- end -}}
{{- toYaml .Release.secretData -}}
{{- end -}}

{{- define "rondache.config" -}}
{{- $own := dict "cluster-name" (printf "%s.%s" (include "rondache.name" .) .Release.Namespace) -}}
{{- $_ := set $own "join" (printf "%s-nodes" (include "rondache.name" .)) -}}
{{- $fewest := ternary .Values.autoscaling.minNodes (.Values.nodes | default 3) .Values.autoscaling.enabled -}}
{{- $_ := set $own "expect-nodes" (min 2 $fewest) -}}
{{- $_ := set $own "cluster-secret-file" "/secrets/cluster-secret" -}}
{{- $_ := set $own "unixsocket" "/run/rondache/socket" -}}
{{- if or .Values.auth.users .Values.auth.usersSecret -}}
  {{- $_ := set $own "aclfile" "/secrets/users.acl" -}}
{{- end -}}
{{- if .Values.tls.secret -}}
  {{- $own = merge $own (dict "tls-port" 6380 "tls-cert-file" "/tls/tls.crt" "tls-key-file" "/tls/tls.key") -}}
  {{- $_ := set $own "tls-auth-clients" (ternary "yes" "no" .Values.tls.authClients) -}}
  {{- if .Values.tls.authClients }}{{ $_ := set $own "tls-ca-cert-file" "/tls/ca.crt" }}{{ end -}}
  {{- if not .Values.tls.keepPlainPorts }}{{ $_ := set $own "port" "0" }}{{ end -}}
{{- end -}}
{{- if (.Values.sentinel).enabled -}}
  {{- $own = merge $own (dict "sentinel-port" 26379 "sentinel-name" .Values.sentinel.name) -}}
{{- end -}}
{{- range $name, $value := .Values.config }}{{ $_ := set $own $name $value }}{{ end -}}
{{- range $name, $value := $own }}
{{ $name }} = {{ toRawJson $value }}
{{- end }}
{{- end -}}

{{- define "rondache.memory" -}}
{{- coalesce ((.Values.resources).limits).memory ((.Values.resources).requests).memory .Values.memory -}}
{{- end -}}

{{/* Converts a quantity of bytes, such as 1.5Gi, to whole Mi. */}}
{{- define "rondache.toMi" -}}
{{- $units := dict "M" 0.9537 "Mi" 1 "G" 953.7 "Gi" 1024 "Ti" 1048576 -}}
{{- mulf (regexFind "[0-9.]+" .) (get $units (regexFind "[A-Za-z]+" .)) | int -}}
{{- end -}}

{{- define "rondache.memoryMi" -}}
{{- include "rondache.memory" . | include "rondache.toMi" -}}
{{- end -}}

{{/* Converts a quantity of CPUs, such as 0.5 or 500m, to thousandths. */}}
{{- define "rondache.toMilliCpu" -}}
{{- mulf (toString . | trimSuffix "m") (toString . | hasSuffix "m" | ternary 1 1000) | int -}}
{{- end -}}

{{/* Kubernetes refuses a request above the limit. */}}
{{- define "rondache.cpu" -}}
{{- $limit := ((.Values.resources).limits).cpu | default .Values.cpu -}}
{{- lt (include "rondache.toMilliCpu" $limit | int) (include "rondache.toMilliCpu" .Values.cpu | int) | ternary $limit .Values.cpu -}}
{{- end -}}

{{- define "rondache.confined" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end -}}
