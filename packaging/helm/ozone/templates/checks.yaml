{{- /* Refuses values and upgrades that would take data offline. `lookup` finds nothing under `helm template`. */ -}}
{{- $_ := required "set image.repository to the image that you built" .Values.image.repository -}}
{{- if regexMatch ":[^/@]*$" .Values.image.repository -}}
  {{- fail "image.repository ends with a tag or a digest; move it to image.tag, as TAG or TAG@DIGEST" -}}
{{- end -}}
{{- $_ := required "set secretName to an existing Secret; values.yaml lists its keys" .Values.secretName -}}
{{- if .Values.joinWithToken -}}
  {{- fail "remove joinWithToken: datanodes and gateways now always join without the bootstrap secret" -}}
{{- end -}}
{{- if and .Values.backup.target .Values.backup.claimName -}}
  {{- fail "set only one of backup.target and backup.claimName" -}}
{{- end -}}

{{- /* A parent chart may create the Secrets in the same release. */ -}}
{{- if and .Values.upgradeChecks (not (contains "/charts/" .Template.BasePath)) -}}
  {{- $keys := list "root-access-key" "root-secret-key" -}}
  {{- if eq .Values.mode "ha" -}}{{- $keys = append $keys "bootstrap-secret" -}}{{- end -}}
  {{- range $value, $needed := dict "secretName" $keys "tlsSecretName" (list "tls.crt" "tls.key") -}}
  {{- with $name := get $.Values $value -}}
    {{- $secret := lookup "v1" "Secret" $.Release.Namespace $name -}}
    {{- $where := printf "%s: the Secret %s in the namespace %s" $value $name $.Release.Namespace -}}
    {{- $later := "if it is created later, pass --set upgradeChecks=false" -}}
    {{- if not $secret -}}
      {{- /* Only a connected Helm gets a list, even an empty one. */ -}}
      {{- if lookup "v1" "Secret" $.Release.Namespace "" -}}
        {{- fail (printf "%s does not exist; %s" $where $later) -}}
      {{- end -}}
    {{- else if $.Release.IsInstall -}}
      {{- range $needed -}}
        {{- if not (hasKey (default dict $secret.data) .) -}}
          {{- fail (printf "%s has no key %s; %s" $where . $later) -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- end -}}
{{- end -}}

{{- $components := include "ozone.components" . | fromYaml -}}
{{- $override := "pass --set upgradeChecks=false" -}}
{{- range $component := list "single" "manager" "datanode" "gateway" -}}
{{- $name := printf "%s-%s" (include "ozone.name" $) $component -}}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $name -}}
  {{- $current := int .spec.replicas -}}
  {{- $ready := int .status.readyReplicas -}}
  {{- $wanted := int (default 1 (get $.Values $component).replicas) -}}
  {{- if not (hasKey $components $component) -}}
    {{- fail (printf "%s exists, so the mode cannot change; install a new release and copy the data" $name) -}}
  {{- end -}}
  {{- if and (eq $component "manager") (gt $current 0) (ne $current $wanted) -}}
    {{- fail (printf "%s has %d replicas, and this number cannot change" $name $current) -}}
  {{- end -}}
  {{- if $.Values.upgradeChecks -}}
    {{- if and (eq $component "datanode") (lt $wanted $current) -}}
      {{- fail (printf "%s has %d replicas; decommission those to be removed, then %s" $name $current $override) -}}
    {{- end -}}
    {{- /* A rolling update does not wait for an unready pod of a lower ordinal, so it would stop a second pod. */ -}}
    {{- if and (has $component (list "manager" "datanode")) (lt $ready $current) -}}
      {{- $problem := printf "only %d of the %d pods of %s are ready" $ready $current $name -}}
      {{- fail (printf "%s, and restarting another could take data offline; repair them, or %s" $problem $override) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
