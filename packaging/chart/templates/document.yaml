apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-document
  labels: {{- include "quorate.labels" . | nindent 4 }}
data:
  document.toml: |
    # Another pod may get a writer's address, and refuse connections while the writer still lives.
    strict_reads = true
    {{- .Values.document | nindent 4 }}
