{{- define "quorate.updatePod" -}}
{{ include "quorate.placement" . }}
serviceAccountName: {{ .Release.Name }}-update
restartPolicy: OnFailure
# The script has nothing to finish, and ignores SIGTERM as process 1.
terminationGracePeriodSeconds: 1
containers:
  - name: update
    {{- include "quorate.container" . | nindent 4 }}
    command:
      - perl
      - /etc/quorate/update/update.pl
      - {{ .Release.Name | quote }}
      - {{ include "quorate.revision" . | quote }}
      - {{ .Values.startupPath | quote }}
    resources:
      requests: {cpu: 10m, memory: 64Mi}
      limits: {cpu: 500m, memory: 64Mi}
    volumeMounts:
      - {name: script, mountPath: /etc/quorate/update, readOnly: true}
volumes:
  - name: script
    configMap: {name: {{ .Release.Name }}-update}
{{- end }}

{{- if dig "automatic" true (.Values.update | default dict) }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}
{{- $pods = append $pods (printf "%s-%d" $.Release.Name .) }}
{{- end }}
# Replaces outdated pods, and then ends. It is no hook, because it may have to wait for a pod for
# longer than Helm would. Each change gives it a new name, so Helm removes the former Job.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-update-{{ include "quorate.updatePod" . | sha256sum | trunc 10 }}
  labels: {{- include "quorate.updateLabels" . | nindent 4 }}
spec:
  # In effect for ever: a Job that gave up would leave the pods half updated.
  backoffLimit: 1000000
  template:
    metadata:
      labels: {{- include "quorate.updateLabels" . | nindent 8 }}
    spec: {{- include "quorate.updatePod" . | nindent 6 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-update
  labels: {{- include "quorate.updateLabels" . | nindent 4 }}
data:
  update.pl: {{ .Files.Get "files/update.pl" | quote }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-update
  labels: {{- include "quorate.updateLabels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-update
  labels: {{- include "quorate.updateLabels" . | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ .Release.Name | quote }}], verbs: [get]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get, delete]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-update
  labels: {{- include "quorate.updateLabels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-update}
subjects:
  - {kind: ServiceAccount, name: {{ .Release.Name }}-update, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
