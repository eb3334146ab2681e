{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- /* What follows a pod's name in its name in DNS. */ -}}
{{- define "quorate.domain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "quorate.peers" -}}
{{- $peers := list }}
{{- range until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%s-%d.%s" $.Release.Name . (include "quorate.domain" $)) }}
{{- end }}
{{- join "," $peers }}
{{- end }}

{{- /* Not a node's labels, which the Services and the disruption budget select. */ -}}
{{- define "quorate.updateLabels" -}}
app.kubernetes.io/name: quorate-update
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- /* Changes whenever the pods must be replaced. */ -}}
{{- define "quorate.revision" -}}
{{ list (include "quorate.pod" .) .Values.podLabels .Values.podAnnotations (include "quorate.node" .) | toJson | sha256sum | trunc 10 }}
{{- end }}
