{{- /* Mistakes that the schema cannot see. Each stops the installation before a pod exists. */ -}}
{{- if lt (include "rondache.memoryMi" . | int) 128 }}
  {{- fail "memory must be 128Mi or more" }}
{{- end }}
{{- $owned := dict "requirepass" "auth.password" "requirepass-file" "auth.existingSecret" "user" "auth.users" "aclfile" "auth.usersSecret" }}
{{- $owned = merge $owned (dict "cluster-secret" "auth.existingSecret" "cluster-secret-file" "auth.existingSecret" "zone" "zone.name") }}
{{- range $name, $_ := .Values.config }}
  {{- with get $owned $name }}
    {{- fail (printf "config.%s is set by the chart: use %s instead" $name .) }}
  {{- end }}
  {{- if regexMatch "^(.*listen|bind|port|tls-port|tls-admin|advertise|node-name|dir|new-cluster)$" $name }}
    {{- fail (printf "config.%s cannot be set, because the services and probes depend on it: remove it" $name) }}
  {{- end }}
{{- end }}
{{- with .Values.auth }}
  {{- if and .existingSecret (or .password .secondPassword) }}
    {{- fail "auth.existingSecret has the passwords: remove auth.password and auth.secondPassword" }}
  {{- end }}
  {{- if and .users .usersSecret }}
    {{- fail "set only one of auth.users and auth.usersSecret" }}
  {{- end }}
{{- end }}
{{- if and .Values.tls.authClients (not .Values.tls.secret) }}
  {{- fail "tls.authClients needs tls.secret" }}
{{- end }}
{{- if gt (int .Values.autoscaling.minNodes) (int .Values.autoscaling.maxNodes) }}
  {{- fail "autoscaling.minNodes must not be above autoscaling.maxNodes" }}
{{- end }}
{{- /* Without a connection to Kubernetes nothing can be looked up. Every namespace has this ConfigMap. */ -}}
{{- if lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt" }}
  {{- $needs := list (list "auth.existingSecret" .Values.auth.existingSecret "password" "cluster-secret") }}
  {{- $needs = append $needs (list "auth.usersSecret" .Values.auth.usersSecret "users.acl") }}
  {{- $needs = append $needs (list "tls.secret" .Values.tls.secret "tls.crt" "tls.key") }}
  {{- range $need := $needs }}
    {{- with $name := index $need 1 }}
      {{- $data := (lookup "v1" "Secret" $.Release.Namespace $name).data | default dict }}
      {{- range slice $need 2 }}
        {{- if not (get $data .) }}
          {{- fail (printf "%s: create the secret %s in the namespace %s first, with the keys %s" (first $need) $name $.Release.Namespace (slice $need 2 | join " and ")) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
