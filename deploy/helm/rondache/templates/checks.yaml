{{- /* Mistakes that the schema cannot see. Each stops the installation before a pod exists. */ -}}
{{- if lt (include "rondache.memoryMi" . | int) 128 }}
  {{- fail "memory must be 128Mi or more" }}
{{- end }}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" (include "rondache.name" .)) }}
  {{- fail "the name of a service must begin with a letter, and have no dot: set fullnameOverride" }}
{{- end }}
{{- $owned := dict "requirepass" "auth.password" "requirepass-file" "auth.existingSecret" "user" "auth.users" "aclfile" "auth.usersSecret" }}
{{- $owned = merge $owned (dict "cluster-secret" "auth.existingSecret" "cluster-secret-file" "auth.existingSecret" "zone" "zone.name") }}
{{- range $name, $value := .Values.config }}
  {{- if regexMatch "^[0-9.]+[KMGT]i$" (toString $value) }}
    {{- fail (printf "config.%s has the units of Redis: write 2gb for 2Gi" $name) }}
  {{- end }}
  {{- $isDuration := regexMatch "^(forget-after|probe-interval|request-deadline|restore-max-age|restore-wait|suspicion-timeout|ttl-jitter-min|upgrade-delay)$" $name }}
  {{- if and $isDuration (not (regexMatch "(?i)^(0|never|[0-9]+(ms|s|m|h|d))$" (toString $value))) }}
    {{- fail (printf "config.%s needs a unit, and one whole number, as in 500ms, 10s or 90m" $name) }}
  {{- end }}
  {{- with get $owned $name }}
    {{- fail (printf "config.%s is set by the chart: use %s instead" $name .) }}
  {{- end }}
  {{- if regexMatch "^(.*listen|bind|port|tls-port|tls-admin|advertise|node-name|dir|new-cluster)$" $name }}
    {{- fail (printf "config.%s cannot be set, because the services and probes depend on it: remove it" $name) }}
  {{- end }}
{{- end }}
{{- range .Values.extraVolumes }}
  {{- if has .name (list "account" "config" "data" "run" "secrets" "tls") }}
    {{- fail (printf "extraVolumes: the chart uses the name %s, so choose another one" .name) }}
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
{{- /* Every namespace has this ConfigMap. Without it nothing can be looked up, and the pod's events name what is missing. */ -}}
{{- if lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt" }}
  {{- $needs := list (list "auth.existingSecret" .Values.auth.existingSecret "password" "cluster-secret") }}
  {{- $needs = append $needs (list "auth.usersSecret" .Values.auth.usersSecret "users.acl") }}
  {{- $needs = append $needs (list "tls.secret" .Values.tls.secret "tls.crt" "tls.key") }}
  {{- if .Values.tls.authClients }}
    {{- $needs = append $needs (list "tls.authClients" .Values.tls.secret "tls.crt" "tls.key" "ca.crt") }}
  {{- end }}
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
