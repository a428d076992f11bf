{{/* The prefix of all object names. A StatefulSet's name, with its suffix, may have at most 52 characters. */}}
{{- define "ozone.name" -}}
{{- $name := ternary .Release.Name (printf "%s-ozone" .Release.Name) (contains "ozone" .Release.Name) -}}
{{- if gt (len $name) 43 -}}
{{- fail (printf "the name %s is longer than 43 characters; shorten the release's name" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "ozone.selector" -}}
app.kubernetes.io/name: ozone
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "ozone.labels" -}}
{{ include "ozone.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{- define "ozone.image" -}}
{{ printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) | quote }}
{{- end -}}

{{/* The value of `cluster.https_names`: each name by which pods reach the gateways' Services, and the user's. */}}
{{- define "ozone.httpsNames" -}}
{{- $names := .Values.httpsNames -}}
{{- range list "s3" "fs" -}}
{{- $service := printf "%s-%s" (include "ozone.name" $) . -}}
{{- $qualified := printf "%s.%s" $service $.Release.Namespace -}}
{{- $names = concat $names (list $service $qualified (print $qualified ".svc") (include "ozone.domain" (list $ .))) -}}
{{- end -}}
{{- join "," $names -}}
{{- end -}}

{{/* The components of the selected mode, each with its roles. */}}
{{- define "ozone.components" -}}
{{- if eq .Values.mode "single" -}}
single: [scm, om, datanode, s3g, httpfs, console]
{{- else -}}
manager: [scm, om, console]
datanode: [datanode]
gateway: [s3g, httpfs]
{{- end -}}
{{- end -}}

{{/* The components that join with a secret, each with the name of its file in `scm.join_secrets`. */}}
{{- define "ozone.joinScopes" -}}
{{- if eq .Values.mode "ha" -}}
datanode: datanode
gateway: host
{{- end -}}
{{- end -}}

{{/* The port of each role for health checks and metrics. */}}
{{- define "ozone.statusPorts" -}}
scm: 9876
om: 9874
datanode: 9882
s3g: 19878
httpfs: 14002
console: 19888
{{- end -}}

{{/* The DNS domain of a component's pods. The argument is a list of the root context and the component. */}}
{{- define "ozone.domain" -}}
{{- $ := first . -}}
{{ include "ozone.name" $ }}-{{ last . }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end -}}

{{/* The value of `cluster.managers`. */}}
{{- define "ozone.managers" -}}
{{- $component := ternary "single" "manager" (eq .Values.mode "single") -}}
{{- $domain := include "ozone.domain" (list $ $component) -}}
{{- $hosts := list -}}
{{- range until (int (default 1 (get .Values $component).replicas)) -}}
{{- $hosts = append $hosts (printf "%s-%s-%d.%s" (include "ozone.name" $) $component . $domain) -}}
{{- end -}}
{{- join "," $hosts -}}
{{- end -}}

{{/*
The keys of the Secret that a datanode or a gateway mounts, as JSON. The argument is a list of the root context and the
component. Datanodes need no file that a setting names, and no other pod gets the keys of the managers.
*/}}
{{- define "ozone.secretKeys" -}}
{{- $ := first . -}}
{{- $gateway := eq (last .) "gateway" -}}
{{- $text := ternary $.Values.settings "" $gateway -}}
{{- range $.Values.extraEnv -}}
{{- if or $gateway (not (hasPrefix "OZONE__" .name)) -}}{{- $text = print $text " " .value -}}{{- end -}}
{{- end -}}
{{- $keys := list -}}
{{- range regexFindAll "/run/secrets/ozone/[-._a-zA-Z0-9]+" $text -1 -}}{{- $keys = append $keys (base .) -}}{{- end -}}
{{- $keys = without $keys "root-access-key" "root-secret-key" "bootstrap-secret" "backup-key" "backup-s3-credentials" -}}
{{- range $.Values.extraVolumeMounts -}}
{{- if and (eq .name "secrets") .subPath -}}{{- $keys = append $keys .subPath -}}{{- end -}}
{{- end -}}
{{- $keys | uniq | toJson -}}
{{- end -}}

{{/* A volume claim template. The argument is a list of the claim's name and its values. */}}
{{- define "ozone.claim" -}}
- metadata:
    name: {{ first . }}
  spec:
    accessModes: [ReadWriteOnce]
    {{- with (last .).className }}
    storageClassName: {{ quote . }}
    {{- end }}
    resources:
      requests:
        storage: {{ (last .).size | quote }}
{{- end -}}
