{{- $ports := include "ozone.statusPorts" . | fromYaml }}
{{- $joinScopes := include "ozone.joinScopes" . | fromYaml }}
{{- range $component, $roles := include "ozone.components" . | fromYaml }}
{{- $values := get $.Values $component }}
{{- $name := printf "%s-%s" (include "ozone.name" $) $component }}
{{- $manager := has "om" $roles }}
{{- $gateway := has "s3g" $roles }}
{{- $paused := ternary $.Values.pausedManagers list $manager }}
{{- $disks := list }}
{{- range until (int (default dict $values.disks).count) }}
{{- $disks = append $disks (printf "disk%d" (add1 .)) }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "ozone.labels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
spec:
  serviceName: {{ $name }}
  replicas: {{ default 1 $values.replicas }}
  # No manager is ready until a quorum runs, so the pods must start together. Updates still replace one at a time.
  podManagementPolicy: Parallel
  # Writers avoid a restarted datanode for 30 s, and must use it again before the next one stops.
  minReadySeconds: {{ ternary 30 5 (eq $component "datanode") }}
  selector:
    matchLabels: {{- include "ozone.selector" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  template:
    metadata:
      labels: {{- include "ozone.selector" $ | nindent 8 }}
        app.kubernetes.io/component: {{ $component }}
      annotations:
        checksum/settings: {{ print $.Values.settings (ternary $.Values.apply "" $manager) | sha256sum | quote }}
        {{- with $.Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      automountServiceAccountToken: false
      # Service links would define variables whose names start with OZONE_.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 360
      {{- with $.Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      imagePullSecrets: {{- toYaml $.Values.image.pullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml $values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml $values.tolerations | nindent 8 }}
      {{- $selector := set (include "ozone.selector" $ | fromYaml) "app.kubernetes.io/component" $component }}
      {{- $term := dict "labelSelector" (dict "matchLabels" $selector) }}
      {{- $_ := set $term "topologyKey" $.Values.antiAffinity.topologyKey }}
      affinity:
        podAntiAffinity:
          {{- /* Gateways store no data, so there may be more of them than failure domains. */}}
          {{- if and $.Values.antiAffinity.required (not $gateway) }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
        # `Always` would open the private keys to the group at each start, and the roles would refuse them.
        fsGroupChangePolicy: OnRootMismatch
        {{- with $.Values.podSecurityContext }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- if not $manager }}
      # The server does not mount the join secret, so that a fault in it does not outlast a revocation.
      initContainers:
        - name: certificates
          image: {{ include "ozone.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: [ozone, server, --set-up-only, --join-secret-file=/run/secrets/join/{{ get $joinScopes $component }}]
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources: {{- toYaml $values.resources | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- include "ozone.env" (list $ $component $roles $disks) | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ozone}
            {{- range $disks }}
            - {name: {{ . }}, mountPath: /mnt/{{ . }}}
            {{- end }}
            - {name: settings, mountPath: /etc/ozone/ozone.toml, subPath: ozone.toml, readOnly: true}
            - {name: secrets, mountPath: /run/secrets/ozone, readOnly: true}
            - {name: join, mountPath: /run/secrets/join, readOnly: true}
            {{- with $.Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      {{- end }}
      containers:
        - name: ozone
          image: {{ include "ozone.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          {{- $bootstrap := "--bootstrap-secret-file=/run/secrets/ozone/bootstrap-secret" }}
          {{- $command := list "ozone" "server" }}
          {{- if $manager }}
          {{- $command = append $command (ternary "--standalone" $bootstrap (eq $component "single")) }}
          {{- end }}
          {{- if $paused }}
          command:
            - sh
            - -c
            - |
              case ${POD_NAME##*-} in
                {{ join "|" $paused }}) trap 'exit 0' TERM; sleep infinity & wait ;;
                *) exec {{ join " " $command }} ;;
              esac
          {{- else }}
          command: {{ toJson $command }}
          {{- end }}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          resources: {{- toYaml $values.resources | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- include "ozone.env" (list $ $component $roles $disks) | nindent 12 }}
          ports:
            {{- range $roles }}
            - {name: status-{{ . }}, containerPort: {{ get $ports . }}}
            {{- end }}
          {{- if not $paused }}
          # Recovery after a crash takes longer with more data. This allows it a day.
          startupProbe:
            httpGet: {path: /health/live, port: status-{{ first $roles }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 43200
          livenessProbe:
            httpGet: {path: /health/live, port: status-{{ first $roles }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            exec: {command: [ozone, health]}
            periodSeconds: 5
            timeoutSeconds: 5
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ozone}
            {{- range $disks }}
            - {name: {{ . }}, mountPath: /mnt/{{ . }}}
            {{- end }}
            # A file under `subPath` does not change in a running pod. New settings thus reach one pod at a time.
            - {name: settings, mountPath: /etc/ozone/ozone.toml, subPath: ozone.toml, readOnly: true}
            {{- if and $manager $.Values.apply }}
            - {name: settings, mountPath: /etc/ozone/apply.toml, subPath: apply.toml, readOnly: true}
            {{- end }}
            - {name: secrets, mountPath: /run/secrets/ozone, readOnly: true}
            {{- if and $manager $joinScopes }}
            - {name: join, mountPath: /run/secrets/join, readOnly: true}
            {{- end }}
            {{- if and $gateway $.Values.tlsSecretName }}
            - {name: tls, mountPath: /run/secrets/tls, readOnly: true}
            {{- end }}
            {{- if and $manager $.Values.backup.claimName }}
            - {name: backup, mountPath: /mnt/backup}
            {{- end }}
            - {name: tmp, mountPath: /tmp}
            {{- with $.Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: settings
          configMap: {name: {{ include "ozone.name" $ }}}
        {{- $keys := include "ozone.secretKeys" (list $ $component) | fromJsonArray }}
        - name: secrets
          {{- if not (or $manager $keys) }}
          {{- /* An empty list of items would mount every key. */}}
          emptyDir: {medium: Memory}
          {{- else }}
          secret:
            secretName: {{ quote $.Values.secretName }}
            defaultMode: 288 # 0440
            {{- if not $manager }}
            optional: true
            items:
              {{- range $keys }}
              - {key: {{ quote . }}, path: {{ quote . }}}
              {{- end }}
            {{- end }}
          {{- end }}
        {{- if $joinScopes }}
        - name: join
          projected:
            defaultMode: 288
            sources:
              {{- range ternary (keys $joinScopes | sortAlpha) (list $component) $manager }}
              - secret: {name: {{ include "ozone.name" $ }}-{{ . }}-join}
              {{- end }}
        {{- end }}
        {{- if and $gateway $.Values.tlsSecretName }}
        - name: tls
          secret: {secretName: {{ quote $.Values.tlsSecretName }}, defaultMode: 288}
        {{- end }}
        {{- if and $manager $.Values.backup.claimName }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote $.Values.backup.claimName }}}
        {{- end }}
        - name: tmp
          emptyDir: {}
        {{- with $.Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    {{- include "ozone.claim" (list "data" $values.storage) | nindent 4 }}
    {{- range $disks }}
    {{- include "ozone.claim" (list . $values.disks) | nindent 4 }}
    {{- end }}
{{- end }}
