{{- /* A budget for the single pod would only keep its node from being drained. */ -}}
{{- if eq .Values.mode "ha" }}
{{- range $component, $roles := include "ozone.components" . | fromYaml }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "ozone.name" $ }}-{{ $component }}
  labels: {{- include "ozone.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "ozone.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
{{- end }}
{{- end }}
