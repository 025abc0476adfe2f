{{- $name := include "rondache.name" . -}}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  {{- include "rondache.metadata" . | nindent 2 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "rondache.selector" . | nindent 6 }}
  endpoints:
    - port: admin
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ $name }} }
        # A pod keeps its name when its address changes.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  {{- include "rondache.metadata" . | nindent 2 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- /* Each release looks only at its own series. Otherwise two releases would raise each alert twice. */}}
  {{- $own := printf `job="%s",namespace="%s"` $name .Release.Namespace }}
  {{- $rules := .Files.Get "monitoring/alerts.yaml" | fromYaml }}
  {{- range (first $rules.groups).rules }}
    {{- $expr := regexReplaceAll `((job:)?rondache_[a-z0-9_:]+)` .expr (printf "${1}{%s}" $own) | replace "}{" "," }}
    {{- $_ := set . "expr" $expr }}
  {{- end }}
  {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  {{- include "rondache.metadata" . | nindent 2 }}
    grafana_dashboard: "1"
data:
  rondache.json: {{ .Files.Get "monitoring/dashboard.json" | toJson }}
{{- end }}
