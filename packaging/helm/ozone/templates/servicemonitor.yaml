{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "ozone.name" . }}
  labels: {{- merge (include "ozone.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "ozone.selector" . | nindent 6 }}
  endpoints:
    {{- range $role, $port := include "ozone.statusPorts" . | fromYaml }}
    - port: status-{{ $role }}
      path: /metrics
      interval: {{ $.Values.serviceMonitor.interval }}
      {{- if and (eq $role "om") $.Values.serviceMonitor.tokenKey }}
      authorization:
        credentials: {name: {{ quote $.Values.secretName }}, key: {{ quote $.Values.serviceMonitor.tokenKey }}}
      {{- end }}
      # The default job is the Service, which may cover several roles.
      relabelings:
        - {action: replace, targetLabel: job, replacement: ozone-{{ $role }}}
        - {action: replace, targetLabel: cluster, replacement: "{{ $.Release.Namespace }}/{{ $.Release.Name }}"}
        {{- with $.Values.serviceMonitor.relabelings }}{{ toYaml . | nindent 8 }}{{ end }}
    {{- end }}
{{- end }}
