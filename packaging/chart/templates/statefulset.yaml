{{- if not (regexMatch "^[a-z][a-z0-9-]{0,27}$" .Release.Name) }}
{{- fail "the release's name begins each node's name: use a letter, then at most 27 letters, digits or '-'" }}
{{- end }}
{{- if or (lt (int .Values.replicas) 1) (eq (int .Values.replicas) 2) (gt (int .Values.replicas) 16) }}
{{- fail "set replicas to 1, or to 3 to 16: two nodes have no majority while either restarts" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: {{ .Values.replicas }}
  # No pod becomes ready alone.
  podManagementPolicy: Parallel
  # Lets a restarted standby count for commits again before the next pod stops.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.labels" . | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # A Service named quorate would get variables that begin with QUORATE_.
      enableServiceLinks: false
      # A writer switches over before it stops.
      terminationGracePeriodSeconds: 90
      imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      {{- if not .Values.shareHosts }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "quorate.labels" . | nindent 18 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: quorate
          image: {{ required "set image: build it from packaging/container" .Values.image | quote }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - name: QUORATE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: QUORATE_ADVERTISE, value: "$(QUORATE_NAME).{{ include "quorate.domain" . }}"}
            - {name: QUORATE_PEERS, value: {{ include "quorate.peers" . | quote }}}
            - {name: QUORATE_SECRET_FILE, value: /etc/quorate/secret/cluster}
            - {name: QUORATE_SUPERUSER_PASSWORD_FILE, value: /etc/quorate/secret/password}
            - {name: QUORATE_DOCUMENT, value: /etc/quorate/first/document.toml}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: gateway, containerPort: 6432}
            - {name: link, containerPort: 6433}
            - {name: web, containerPort: 6434}
          startupProbe:
            httpGet: {path: {{ .Values.startupPath | quote }}, port: web}
            periodSeconds: 2
            # A week: a restart would help neither a long copy nor the wait for a majority.
            failureThreshold: 302400
          readinessProbe:
            httpGet: {path: /ready, port: web}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          livenessProbe:
            httpGet: {path: /live, port: web}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: secret, mountPath: /etc/quorate/secret, readOnly: true}
            - {name: first, mountPath: /etc/quorate/first, readOnly: true}
            - {name: shared-memory, mountPath: /dev/shm}
            - {name: temporary, mountPath: /tmp}
      volumes:
        - name: secret
          secret:
            secretName: {{ required "set secret: a Secret with the keys cluster and password" .Values.secret | quote }}
            defaultMode: 0440
        - name: first
          configMap: {name: {{ .Release.Name }}-document}
        - name: shared-memory
          emptyDir: {medium: Memory, sizeLimit: {{ .Values.sharedMemory | quote }}}
        - name: temporary
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size | quote }}}
