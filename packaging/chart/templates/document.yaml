apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-document
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # For the next upgrade, if it does not set keepApplied.
    quorate/keep-applied: {{ include "quorate.keepApplied" . | default "false" | quote }}
data:
  document.toml: {{ include "quorate.document" . | quote }}
