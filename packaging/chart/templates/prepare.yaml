# For the pods' first container. A Secret, because alert receivers have keys.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-prepare
  labels: {{- include "quorate.labels" . | nindent 4 }}
data:
  prepare.sh: {{ .Files.Get "files/prepare.sh" | b64enc | quote }}
  node.toml: {{ include "quorate.node" . | b64enc | quote }}
  maintenance: {{ .Values.maintenance | default list | join "\n" | b64enc | quote }}
