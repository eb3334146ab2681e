{{- if not (regexMatch "^[a-z][a-z0-9-]{0,27}$" .Release.Name) }}
{{- fail "the release's name begins each node's name: use a letter, then at most 27 letters, digits or '-'" }}
{{- end }}
{{- if or (lt (int .Values.replicas) 1) (eq (int .Values.replicas) 2) (gt (int .Values.replicas) 16) }}
{{- fail "set replicas to 1, or to 3 to 16: two nodes have no majority while either restarts" }}
{{- end }}
{{- if and (.Values.source).archive (.Values.source).follow }}
{{- fail "set source.archive or source.follow, not both" }}
{{- end }}
{{- if and (.Values.source).followToken (not (.Values.source).follow) }}
{{- fail "source.followToken needs source.follow: set that too" }}
{{- end }}
{{- range .Values.maintenance }}
{{- if not (regexMatch (printf "^%s-[0-9]+$" $.Release.Name) .) }}
{{- fail (printf "maintenance lists %s, which is no pod of this release: use names like %s-0" . $.Release.Name) }}
{{- end }}
{{- end }}
{{- /* A server-side apply cannot remove the default that Kubernetes gave to `rollingUpdate`. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if and .spec.updateStrategy.rollingUpdate (contains `"operation":"Apply"` (toJson .metadata.managedFields)) }}
{{- $patch := `{"spec":{"updateStrategy":{"type":"OnDelete","rollingUpdate":null}}}` }}
{{- fail (printf "Helm cannot change this release's update strategy. Run this, which restarts no pod, and upgrade again: kubectl -n %s patch statefulset %s -p '%s'" $.Release.Namespace $.Release.Name $patch) }}
{{- end }}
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
  # A rolling update would stop a pod while another is down. See update.yaml.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        {{- $own := dict "quorate/revision" (include "quorate.revision" .) "kubectl.kubernetes.io/default-container" "quorate" }}
        {{- merge $own (.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec: {{- include "quorate.pod" . | nindent 6 }}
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
