{{- if (.Values.invalidator).enabled }}
{{- $own := .Values.invalidator }}
{{- $cluster := include "rondache.name" . }}
{{- $name := printf "%s-invalidator" ($cluster | trunc 51 | trimSuffix "-") }}
{{- $selector := include "rondache.invalidatorSelector" . | fromYaml }}
{{- $usesTls := and .Values.tls.secret (not .Values.tls.keepPlainPorts) }}
{{- if and $usesTls .Values.tls.authClients }}
{{- fail "the invalidator has no client certificate: set tls.keepPlainPorts, or turn tls.authClients off" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "rondache.metadata" . | nindent 2 }}
data:
  invalidator.toml: |
    {{- required "invalidator.config needs [postgres] and [tables]" $own.config | trim | nindent 4 }}
    [cache]
    nodes = ["{{ $cluster }}.{{ .Release.Namespace }}.svc:{{ if $usesTls }}6380{{ else }}6379{{ end }}"]
    db = {{ $own.db }}
    {{- if $usesTls }}
    ca-file = "/tls/ca.crt"
    {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "rondache.metadata" . | nindent 2 }}
spec:
  replicas: {{ $own.instances }}
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ merge (dict) $selector .Values.podLabels | toJson }}
      {{- $sum := list $own.config $own.db (include "rondache.secretData" .) | toJson | sha256sum }}
      annotations: {{ merge (dict "checksum/config" $sum) .Values.podAnnotations | toJson }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{ toJson .Values.podSecurityContext }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      priorityClassName: {{ toJson .Values.priorityClassName }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      containers:
        - name: invalidator
          {{- include "rondache.confined" . | nindent 10 }}
          command: [rondache-invalidator, run, --config=/config/invalidator.toml, "--metrics=0.0.0.0:8479"]
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: PGPASSWORD
              valueFrom: { secretKeyRef: { name: {{ required "invalidator.secret must name a secret" $own.secret }}, key: password } }
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: {{ include "rondache.secretName" . }}, key: password } }
          ports: [{ name: metrics, containerPort: 8479 }]
          livenessProbe:
            httpGet: { path: /metrics, port: metrics }
            timeoutSeconds: 5
          resources:
            requests: { cpu: 100m, memory: {{ $own.memory }} }
            limits: { memory: {{ $own.memory }} }
          volumeMounts:
            - { name: config, mountPath: /config, readOnly: true }
            - { name: postgres, mountPath: /postgres, readOnly: true }
            {{- if $usesTls }}
            - { name: tls, mountPath: /tls, readOnly: true }
            {{- end }}
      volumes:
        - { name: config, configMap: { name: {{ $name }} } }
        - { name: postgres, secret: { secretName: {{ $own.secret }} } }
        {{- if $usesTls }}
        - { name: tls, secret: { secretName: {{ .Values.tls.secret }}, items: [{ key: ca.crt, path: ca.crt }] } }
        {{- end }}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  {{- include "rondache.metadata" . | nindent 2 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{ toJson $selector }}
  podMetricsEndpoints:
    - port: metrics
      relabelings: [{ action: replace, targetLabel: job, replacement: {{ $cluster }} }]
{{- end }}
{{- end }}
