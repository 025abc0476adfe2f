apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "rondache.name" . }}
  {{- include "rondache.metadata" . | nindent 2 }}
data:
  rondache.toml: |
    {{- include "rondache.config" . | trim | nindent 4 }}
  start: |
    case $RONDACHE_ADVERTISE in *:*) any='[::]' RONDACHE_BIND=':: 0.0.0.0' ;; *) any=0.0.0.0 ;; esac
    export RONDACHE_ADMIN_LISTEN=$any:8379 RONDACHE_BUS_LISTEN=$any:16379
    if [ -s /run/rondache/zone ]; then RONDACHE_ZONE=$(cat /run/rondache/zone); fi
    { cat /secrets/password; echo; cat /secrets/second-password 2>/dev/null || true; } >/run/rondache/passwords
    exec rondache --config /config/rondache.toml --requirepass-file /run/rondache/passwords
{{- if not .Values.auth.existingSecret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "rondache.name" . }}
  {{- include "rondache.metadata" . | nindent 2 }}
data:
  {{- include "rondache.secretData" . | nindent 2 }}
{{- end }}
{{- with .Values.auth.users }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "rondache.name" $ }}-users
  {{- include "rondache.metadata" $ | nindent 2 }}
data:
  users.acl: {{ printf "user %s\n" (join "\nuser " .) | b64enc }}
{{- end }}
