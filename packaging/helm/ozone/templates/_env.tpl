{{/*
The variables of a pod, which must define POD_NAME before them. The argument is a list of the root context, the
component, its roles and the names of its disks.
*/}}
{{- define "ozone.env" -}}
{{- $ := first . -}}
{{- $component := index . 1 -}}
{{- $roles := index . 2 -}}
{{- $disks := index . 3 -}}
{{- $manager := has "om" $roles -}}
{{- $gateway := has "s3g" $roles -}}
- name: OZONE__CLUSTER__HOST
  value: $(POD_NAME).{{ include "ozone.domain" (list $ $component) }}
- name: OZONE__CLUSTER__MANAGERS
  value: {{ include "ozone.managers" $ }}
- name: OZONE__CLUSTER__ROLES
  value: {{ join "," $roles }}
- {name: OZONE__CLUSTER__DATA, value: /var/lib/ozone}
- name: OZONE__CLUSTER__HTTPS_NAMES
  value: {{ include "ozone.httpsNames" $ | quote }}
{{- if $disks }}
- name: OZONE__DATANODE__VOLUMES
  value: {{ range $index, $disk := $disks }}{{ if $index }},{{ end }}/mnt/{{ $disk }}/ozone{{ end }}
{{- end }}
{{- if $manager }}
- {name: OZONE_ROOT_ACCESS_KEY_FILE, value: /run/secrets/ozone/root-access-key}
- {name: OZONE_ROOT_SECRET_KEY_FILE, value: /run/secrets/ozone/root-secret-key}
{{- if include "ozone.joinScopes" $ }}
- {name: OZONE__SCM__JOIN_SECRETS, value: /run/secrets/join}
{{- end }}
{{- with $.Values.serviceMonitor.tokenKey }}
- {name: OZONE__OM__METRICS_TOKEN_FILE, value: {{ printf "/run/secrets/ozone/%s" . | quote }}}
{{- end }}
{{- if $.Values.apply }}
- {name: OZONE__CLUSTER__APPLY, value: /etc/ozone/apply.toml}
{{- end }}
{{- end }}
{{- /* Only single sign-on needs this setting. */}}
{{- $configured := print $.Values.settings "\n" (toJson $.Values.extraEnv) }}
{{- $oidc := regexMatch "(?im)console(\\.|__)oidc|^\\s*oidc\\b" $configured }}
{{- /* An admin's certificate may lack the Service's name. */}}
{{- $usesService := not (or $.Values.tlsSecretName (contains "sts_endpoint" (lower $configured))) }}
{{- if and $manager (not $gateway) $oidc $usesService }}
- name: OZONE__CONSOLE__STS_ENDPOINT
  value: https://{{ include "ozone.domain" (list $ "s3") }}:9879
{{- end }}
{{- if $gateway }}
# A stopping gateway serves new requests until every node has removed it from the Services.
- {name: OZONE__S3__DRAIN_DELAY, value: 5s}
- {name: OZONE__FS__DRAIN_DELAY, value: 5s}
{{- if $.Values.tlsSecretName }}
- {name: OZONE__S3__TLS_CERTIFICATE, value: /run/secrets/tls/tls.crt}
- {name: OZONE__S3__TLS_KEY, value: /run/secrets/tls/tls.key}
{{- end }}
{{- end }}
{{- if and $manager (or $.Values.backup.target $.Values.backup.claimName) }}
- {name: OZONE__BACKUP__TARGET, value: {{ default "/mnt/backup" $.Values.backup.target | quote }}}
- {name: OZONE__BACKUP__KEY_FILE, value: /run/secrets/ozone/backup-key}
{{- if $.Values.backup.target }}
- {name: OZONE__BACKUP__S3_CREDENTIALS_FILE, value: /run/secrets/ozone/backup-s3-credentials}
{{- end }}
{{- end }}
{{- with $.Values.extraEnv }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end -}}
