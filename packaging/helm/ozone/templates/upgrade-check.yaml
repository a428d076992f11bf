{{- /*
Runs the new image's checks before an upgrade changes anything. `lookup` finds nothing under `helm template`, whose
users would run the hook before an installation too.

The check of the cluster needs the admin's certificate. Only the first manager's volume has it in every mode and after a
rotation of the root. Some CSI drivers refuse a second mount, so that check runs only if it is needed.
*/ -}}
{{- $component := ternary "single" "manager" (eq .Values.mode "single") }}
{{- $manager := printf "%s-%s-0" (include "ozone.name" .) $component }}
{{- $pod := lookup "v1" "Pod" .Release.Namespace $manager }}
{{- if and .Values.upgradeChecks (dig "spec" "nodeName" "" $pod) }}
{{- $checksCluster := or .Values.acceptAccessChanges (ne (include "ozone.image" .) (quote (first $pod.spec.containers).image)) }}
{{- $name := printf "%s-upgrade-check" (include "ozone.name" .) }}
{{- $values := get .Values $component }}
{{- $components := include "ozone.components" . | fromYaml }}
{{- $roles := list }}
{{- range $components }}{{ $roles = concat $roles . }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "ozone.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  ozone.toml: {{ .Values.settings | quote }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  labels: {{- include "ozone.labels" . | nindent 4 }}
    app.kubernetes.io/component: upgrade-check
  annotations:
    helm.sh/hook: pre-upgrade
    # A pod that has failed stays, for its log.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
    {{- with .Values.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ quote . }}
  {{- end }}
  imagePullSecrets: {{- toYaml .Values.image.pullSecrets | nindent 4 }}
  tolerations: {{- toYaml $values.tolerations | nindent 4 }}
  {{- if $checksCluster }}
  affinity:
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - labelSelector:
            matchLabels: {statefulset.kubernetes.io/pod-name: {{ $manager }}}
          topologyKey: kubernetes.io/hostname
  {{- else }}
  nodeSelector: {{- toYaml $values.nodeSelector | nindent 4 }}
  {{- end }}
  securityContext:
    runAsNonRoot: true
    seccompProfile: {type: RuntimeDefault}
    fsGroupChangePolicy: OnRootMismatch
    {{- with .Values.podSecurityContext }}{{ toYaml . | nindent 4 }}{{ end }}
  containers:
    - name: ozone
      image: {{ include "ozone.image" . }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command:
        - sh
        - -c
        - |
          refuse() {
            echo "Nothing was upgraded. $1 To skip the checks, pass --set upgradeChecks=false."
            exit 1
          }
          {{- range $components }}
          ozone config check --other-host --role {{ join "," . }} || refuse "Correct the values, and upgrade again."
          {{- end }}
          {{- if $checksCluster }}
          {{- if .Values.acceptAccessChanges }}
          ozone admin upgrade check && exit 0
          ozone admin upgrade accept --yes "$@" || refuse "Follow the advice above. Give any --same-user in sameUsers."
          {{- end }}
          ozone admin upgrade check || refuse "Run the commands above in the pod {{ $manager }}, and upgrade again. \
          In place of 'ozone admin upgrade accept', pass --set acceptAccessChanges=true."
          {{- end }}
        - sh
        {{- range .Values.sameUsers }}
        {{- /* Kubernetes reads `$$` as one `$`. */}}
        - {{ printf "--same-user=%s" . | replace "$" "$$" | quote }}
        {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        readOnlyRootFilesystem: true
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      resources:
        # The pod must fit beside the manager.
        requests: {cpu: 10m, memory: 64Mi}
        limits: {{- toYaml (default dict (default dict $values.resources).limits) | nindent 10 }}
      env:
        - {name: POD_NAME, value: {{ $manager }}}
        {{- include "ozone.env" (list . $component $roles list) | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/ozone, readOnly: true}
        - {name: settings, mountPath: /etc/ozone/ozone.toml, subPath: ozone.toml, readOnly: true}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - name: data
      {{- if $checksCluster }}
      # Only the mount is read-only, because some CSI drivers refuse a read-only claim beside a writable one.
      persistentVolumeClaim: {claimName: data-{{ $manager }}}
      {{- else }}
      emptyDir: {}
      {{- end }}
    - name: settings
      configMap: {name: {{ $name }}}
    # The check copies the OM's store here.
    - name: tmp
      emptyDir: {}
{{- end }}
