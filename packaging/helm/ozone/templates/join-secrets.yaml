{{- /*
The secrets with which datanodes and gateways get their certificates from the SCM. Each has a Secret of its own, because
a node can read all keys of a Secret that one of its pods mounts.
*/ -}}
{{- range $component, $scope := include "ozone.joinScopes" . | fromYaml }}
{{- $name := printf "%s-%s-join" (include "ozone.name" $) $component }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "ozone.labels" $ | nindent 4 }}
data:
  {{- $existing := lookup "v1" "Secret" $.Release.Namespace $name }}
  {{ $scope }}: {{ dig "data" $scope (randAlphaNum 64 | b64enc) $existing | quote }}
{{- end }}
