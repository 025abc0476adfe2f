{{- $name := include "rondache.name" . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  {{- include "rondache.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "rondache.selector" . | nindent 6 }}
{{- if .Values.autoscaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}
  {{- include "rondache.metadata" . | nindent 2 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: {{ $name }} }
  minReplicas: {{ .Values.autoscaling.minNodes }}
  maxReplicas: {{ .Values.autoscaling.maxNodes }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: { type: Utilization, averageUtilization: {{ .Values.autoscaling.cpuPercent }} }
  # Moving slots takes CPU time, which must not cause the next move.
  behavior:
    scaleUp: { stabilizationWindowSeconds: 120, policies: [{ type: Pods, value: 2, periodSeconds: 300 }] }
    scaleDown: { stabilizationWindowSeconds: 1800, policies: [{ type: Pods, value: 1, periodSeconds: 600 }] }
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  {{- include "rondache.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "rondache.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "rondache.selector" . | nindent 14 }}
    {{- $clients := .Values.networkPolicy.clients }}
    {{- if (.Values.invalidator).enabled }}
    {{- $clients = append $clients (dict "podSelector" (dict "matchLabels" (include "rondache.invalidatorSelector" . | fromYaml))) }}
    {{- end }}
    - from: {{ toJson $clients }}
      ports:
        {{- range include "rondache.clientPorts" . | fromYaml }}
        - { port: {{ . }} }
        {{- end }}
    - from: {{ toJson .Values.networkPolicy.monitoring }}
      ports: [{ port: 8379 }]
{{- end }}
