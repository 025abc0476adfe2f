{{- $name := include "rondache.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "rondache.metadata" . | nindent 2 }}
spec:
  {{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- if not (or .Values.autoscaling.enabled (kindIs "invalid" .Values.nodes)) }}
  replicas: {{ .Values.nodes }}
  {{- else if $running }}
  replicas: {{ $running.spec.replicas }}
  {{- else if not .Values.autoscaling.enabled }}
  replicas: 3
  {{- end }}
  serviceName: {{ $name }}-nodes
  # After a restart of all pods, the first one may need the others to become ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "rondache.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "rondache.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- /* Nodes read these at their start, so a change restarts them, one after the other. */}}
        {{- $sum := list (include "rondache.config" .) (include "rondache.secretData" .) .Values.auth.users | toJson | sha256sum }}
        {{- merge (dict "checksum/config" $sum) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default (add 60 (div (include "rondache.memoryMi" .) 16)) }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      {{- range $key := list "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "rondache.selector" $ | nindent 14 }}
        {{- end }}
      {{- if .Values.zone.lookUp }}
      initContainers:
        - name: zone
          {{- include "rondache.confined" . | nindent 10 }}
          command: [sh, -ec]
          args:
            - |
              case $KUBERNETES_SERVICE_HOST in *:*) host=[$KUBERNETES_SERVICE_HOST] ;; *) host=$KUBERNETES_SERVICE_HOST ;; esac
              machine=$(curl --silent --show-error --fail --max-time 20 --noproxy '*' --cacert /account/ca.crt \
                --header "Authorization: Bearer $(cat /account/token)" \
                "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/nodes/$MACHINE")
              printf '%s\n' "$machine" | sed -n 's|^ *"topology.kubernetes.io/zone": "\(.*\)",*$|\1|p' >/run/rondache/zone
          env:
            - { name: MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { memory: 32Mi }
          volumeMounts:
            - { name: account, mountPath: /account, readOnly: true }
            - { name: run, mountPath: /run/rondache }
      {{- end }}
      containers:
        - name: rondache
          {{- include "rondache.confined" . | nindent 10 }}
          command: [sh, -e, /config/start]
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - { name: RONDACHE_ADVERTISE, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            # A pod with the same name replaces a dead member at once.
            - { name: RONDACHE_NODE_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            {{- with .Values.zone.name }}
            - { name: RONDACHE_ZONE, value: {{ quote . }} }
            {{- else }}
            - { name: RONDACHE_ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
            {{- end }}
            {{- if not (hasKey .Values.config "threads") }}
            - { name: RONDACHE_THREADS, valueFrom: { resourceFieldRef: { resource: requests.cpu, divisor: "1" } } }
            {{- end }}
            # For `kubectl exec … rondache status`.
            - { name: RONDACHE_REQUIREPASS_FILE, value: /secrets/password }
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            {{- range $name, $port := include "rondache.clientPorts" . | fromYaml }}
            - { name: {{ $name }}, containerPort: {{ $port }} }
            {{- end }}
            - { name: admin, containerPort: 8379 }
            - { name: bus, containerPort: 16379 }
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
          {{- $memory := include "rondache.memory" . }}
          {{- $resources := dict "requests" (dict "cpu" (include "rondache.cpu" .) "memory" $memory) "limits" (dict "memory" $memory) }}
          resources: {{ mergeOverwrite $resources (.Values.resources | default dict) | toJson }}
          volumeMounts:
            - { name: config, mountPath: /config, readOnly: true }
            - { name: secrets, mountPath: /secrets, readOnly: true }
            - { name: run, mountPath: /run/rondache }
            - { name: data, mountPath: /data }
            {{- if .Values.tls.secret }}
            - { name: tls, mountPath: /tls, readOnly: true }
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        - { name: config, configMap: { name: {{ $name }} } }
        - { name: run, emptyDir: { medium: Memory, sizeLimit: 1Mi } }
        - name: secrets
          projected:
            sources:
              - secret:
                  name: {{ include "rondache.secretName" . }}
                  items: [{ key: password, path: password }, { key: cluster-secret, path: cluster-secret }]
              - secret:
                  name: {{ include "rondache.secretName" . }}
                  items: [{ key: second-password, path: second-password }]
                  optional: true
              {{- if or .Values.auth.users .Values.auth.usersSecret }}
              - secret:
                  name: {{ .Values.auth.usersSecret | default (printf "%s-users" $name) }}
                  items: [{ key: users.acl, path: users.acl }]
              {{- end }}
        {{- with .Values.tls.secret }}
        - { name: tls, secret: { secretName: {{ . }} } }
        {{- end }}
        {{- if .Values.zone.lookUp }}
        - name: account
          projected:
            sources:
              - serviceAccountToken: { path: token }
              - configMap: { name: kube-root-ca.crt }
        {{- end }}
  {{- if not .Values.persistence.enabled }}
        - { name: data, emptyDir: {} }
  {{- else }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.persistence.size }} } }
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
  {{- end }}
