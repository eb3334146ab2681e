apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-document
  labels: {{- include "quorate.labels" . | nindent 4 }}
data:
  document.toml: {{ include "quorate.document" . | quote }}
