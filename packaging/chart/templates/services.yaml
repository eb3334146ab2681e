# For applications. Every gateway takes writes, so no selector follows the writer.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "quorate.labels" . | nindent 4 }}
  ports:
    - {name: postgresql, port: {{ .Values.service.port }}, targetPort: gateway}
    {{- with int .Values.service.readOnlyPort }}
    - {name: read-only, port: {{ . }}, targetPort: read-only}
    {{- end }}
---
# For the nodes. They must find each other before they are ready, or a stopped cluster would never
# regain its majority.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "quorate.labels" . | nindent 4 }}
  ports:
    - {name: link, port: 6433}
    - {name: web, port: 6434}
