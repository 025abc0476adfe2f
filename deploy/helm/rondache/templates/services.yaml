# For clients: the ready pods, by preference those in the client's zone.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rondache.name" . }}
  {{- include "rondache.metadata" . | nindent 2 }}
  {{- $prefers := semverCompare ">=1.31.0-0" .Capabilities.KubeVersion.Version }}
  {{- $service := .Values.service | default dict }}
  {{- $topology := ternary (dict) (dict "service.kubernetes.io/topology-mode" "Auto") $prefers }}
  annotations: {{ mergeOverwrite $topology ($service.annotations | default dict) | toJson }}
spec:
  {{- range $key, $value := omit $service "annotations" "nodePorts" }}
  {{- if $value }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  {{- if $prefers }}
  trafficDistribution: {{ semverCompare ">=1.34.0-0" .Capabilities.KubeVersion.Version | ternary "PreferSameZone" "PreferClose" }}
  {{- end }}
  selector:
    {{- include "rondache.selector" . | nindent 4 }}
  ports:
    {{- range $name, $port := include "rondache.clientPorts" . | fromYaml }}
    {{- if not (hasSuffix "replica" $name) }}
    - { name: {{ $name }}, port: {{ $port }}{{ with get ($service.nodePorts | default dict) $name }}, nodePort: {{ . }}{{ end }} }
    {{- end }}
    {{- end }}
---
# For the nodes, which must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rondache.name" . }}-nodes
  {{- include "rondache.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "rondache.selector" . | nindent 4 }}
  ports:
    - { name: admin, port: 8379 }
    - { name: bus, port: 16379 }
