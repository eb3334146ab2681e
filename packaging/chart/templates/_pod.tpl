{{- /* What the nodes' pods and the update's pod share. */ -}}
{{- define "quorate.placement" -}}
# A Service named quorate would get variables that begin with QUORATE_.
enableServiceLinks: false
imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 2 }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- if not .Values.platformAssignsUser }}
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "quorate.container" -}}
image: {{ required "set image: build it from packaging/container" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- /* A node's variables. One of the value `env` replaces the chart's, as no name may repeat. */ -}}
{{- define "quorate.env" -}}
{{- $source := .Values.source | default dict }}
{{- $own := dict
  "QUORATE_ADVERTISE" (printf "$(QUORATE_NAME).%s" (include "quorate.domain" .))
  "QUORATE_PEERS" (include "quorate.peers" .)
  "QUORATE_SECRET_FILE" "/etc/quorate/secret/cluster"
  "QUORATE_SUPERUSER_PASSWORD_FILE" "/etc/quorate/secret/password"
  "QUORATE_DOCUMENT" "/etc/quorate/first/document.toml"
  "QUORATE_KEEP_APPLIED" (include "quorate.keepApplied" .)
  "QUORATE_FROM_ARCHIVE" $source.archive
  "QUORATE_FOLLOW" $source.follow }}
{{- with $source.archiveKey }}
{{- $name := ternary "QUORATE_KEY_FILE" "QUORATE_ARCHIVE_KEY_FILE" (not (empty $source.archive)) }}
{{- $_ := set $own $name (printf "/etc/quorate/secret/%s" .) }}
{{- end }}
{{- with $source.followToken }}
{{- $_ := set $own "QUORATE_TOKEN_FILE" (printf "/etc/quorate/secret/%s" .) }}
{{- end }}
{{- $given := list }}
{{- range .Values.env }}
{{- $given = append $given .name }}
{{- end -}}
- name: QUORATE_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
{{- if and .Values.spreadZones (not (has "QUORATE_ZONE" $given)) }}
- name: QUORATE_ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- end }}
{{- range $name, $value := $own }}
{{- if and $value (not (has $name $given)) }}
- {name: {{ $name }}, value: {{ $value | quote }}}
{{- end }}
{{- end }}
{{- with .Values.env }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- /* What both containers of a node have, so that Quorate's commands work in either. */ -}}
{{- define "quorate.nodeContainer" -}}
{{ include "quorate.container" . }}
env: {{- include "quorate.env" . | nindent 2 }}
{{- with .Values.envFrom }}
envFrom: {{- toYaml . | nindent 2 }}
{{- end }}
resources: {{- include "quorate.resources" . | nindent 2 }}
volumeMounts:
  - {name: data, mountPath: /var/lib/quorate}
  - {name: secret, mountPath: /etc/quorate/secret, readOnly: true}
  - {name: first, mountPath: /etc/quorate/first, readOnly: true}
  - {name: prepare, mountPath: /etc/quorate/prepare, readOnly: true}
  - {name: shared-memory, mountPath: /dev/shm}
  - {name: temporary, mountPath: /tmp}
  {{- if .Values.tlsSecret }}
  - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
  {{- end }}
  {{- with .Values.volumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- /* The spec of a node's pod. */ -}}
{{- define "quorate.pod" -}}
{{ include "quorate.placement" . }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ . | quote }}
{{- end }}
automountServiceAccountToken: false
# A writer switches over before it stops.
terminationGracePeriodSeconds: 3600
{{- if not .Values.shareHosts }}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {{- include "quorate.labels" . | nindent 12 }}
{{- end }}
{{- if .Values.spreadZones }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: DoNotSchedule
    labelSelector:
      matchLabels: {{- include "quorate.labels" . | nindent 8 }}
{{- end }}
initContainers:
  - name: prepare
    command: [bash, /etc/quorate/prepare/prepare.sh]
    {{- include "quorate.nodeContainer" . | nindent 4 }}
containers:
  - name: quorate
    {{- with (.Values.source).args }}
    args: {{ prepend . "start" | toJson }}
    {{- end }}
    {{- include "quorate.nodeContainer" . | nindent 4 }}
    ports:
      - {name: gateway, containerPort: 6432}
      - {name: link, containerPort: 6433}
      - {name: web, containerPort: 6434}
      {{- if int .Values.service.readOnlyPort }}
      - {name: read-only, containerPort: 6435}
      {{- end }}
    lifecycle:
      # The Service sends new clients here until every host has seen that the pod ends.
      preStop: {exec: {command: [sleep, "3"]}}
    startupProbe:
      httpGet: {path: {{ .Values.startupPath | quote }}, port: web}
      {{- if gt (int .Values.replicas) 1 }}
      # A new pod streams at once, but cannot vote while the others look up its former address.
      initialDelaySeconds: {{ hasKey .Values "dnsCacheSeconds" | ternary .Values.dnsCacheSeconds 30 }}
      {{- end }}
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
  {{- with .Values.sidecars }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
volumes:
  - name: secret
    secret:
      secretName: {{ required "set secret: a Secret with the keys cluster and password" .Values.secret | quote }}
      defaultMode: 0440
  - name: first
    configMap: {name: {{ .Release.Name }}-document}
  - name: prepare
    secret: {secretName: {{ .Release.Name }}-prepare, defaultMode: 0440}
  - name: shared-memory
    emptyDir: {medium: Memory, sizeLimit: {{ .Values.sharedMemory | quote }}}
  - name: temporary
    emptyDir: {}
  {{- with .Values.tlsSecret }}
  - name: tls
    secret: {secretName: {{ . | quote }}, defaultMode: 0440}
  {{- end }}
  {{- with .Values.volumes }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
