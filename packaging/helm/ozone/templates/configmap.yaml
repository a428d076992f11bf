apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ozone.name" . }}
  labels: {{- include "ozone.labels" . | nindent 4 }}
data:
  ozone.toml: {{ .Values.settings | quote }}
  apply.toml: {{ .Values.apply | quote }}
