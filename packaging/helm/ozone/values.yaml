# docs/operations/kubernetes.md describes how to use this chart.

# `single` runs all roles in one pod, with one copy of the data. `ha` runs managers, datanodes and gateways in separate
# pods, with three copies. A release cannot change its mode.
mode: single

image:
  # Required. Build the image from packaging/container/Containerfile, and push it to your registry.
  repository: ""
  # TAG or TAG@DIGEST. Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Required. An existing Secret with the keys `root-access-key` and `root-secret-key`, and in mode `ha` also
# `bootstrap-secret`. Managers mount all its keys read-only in /run/secrets/ozone. Gateways mount a further key only if
# `settings` or `extraEnv` contains its whole path.
secretName: ""

# The text of /etc/ozone/ozone.toml. The chart sets hosts, roles and directories in variables, which override the file.
settings: ""

# Volumes, buckets, users and policies, in the format of `ozone apply`. Each manager applies them when it starts.
apply: ""

# Scheduled backups of the metadata. Set one of the two targets, and add `backup-key` to the Secret. The interval and
# the retention are in `settings`.
backup:
  # An s3:// URL. Also needs `backup-s3-credentials` in the Secret, and `backup.s3_endpoint` in `settings`.
  target: ""
  # An existing PersistentVolumeClaim that all managers can mount.
  claimName: ""

# Further names and addresses for the HTTPS certificates that the cluster's CA issues, such as a load balancer's. They
# always have the names of the Services and of the pod.
httpsNames: []

# An existing Secret of type kubernetes.io/tls, whose certificate S3 serves in place of one from the cluster's CA.
tlsSecretName: ""

# The S3 Service.
service:
  type: ClusterIP
  annotations: {}

# Needs the Prometheus Operator. The series get the labels that the alerts need: `job` is ozone-ROLE, and `cluster` is
# NAMESPACE/RELEASE. `relabelings` apply afterwards.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
  relabelings: []
  # A key of the Secret with the token that Prometheus needs to get the metrics of buckets.
  tokenKey: ""

# Keeps the pods of one component in different failure domains. Set `required` to false only for tests.
antiAffinity:
  required: true
  topologyKey: kubernetes.io/hostname

# Refuse an upgrade while a pod is not ready, if it would remove datanodes, or if the new image finds the settings or the
# cluster not ready for it. Also refuse a missing Secret. Turn this off for a single command, to repair a broken release,
# to remove decommissioned datanodes, or if a Secret is created later.
upgradeChecks: true

# Has the check of an upgrade run `ozone admin upgrade accept`, which cannot be undone. Turn this on for a single
# command, after you have read the check's report. `sameUsers` lists the values of that command's `--same-user`.
acceptAccessChanges: false
sameUsers: []

# The numbers of the managers whose pods run without their roles, for `ozone restore` and `ozone recover`. The single
# pod is 0. While any is paused, no manager has probes.
pausedManagers: []

clusterDomain: cluster.local
podAnnotations: {}
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
podSecurityContext:
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001

# The components. Each role sizes its caches by its pod's memory limit. Kubernetes does not let an upgrade change
# `storage` or `disks`. An empty `className` selects the default StorageClass.
single:
  storage: {size: 100Gi, className: ""}
  resources:
    requests: {cpu: 500m, memory: 4Gi}
    limits: {memory: 4Gi}
  nodeSelector: {}
  tolerations: []

manager:
  # 3 or 5. A release cannot change this number.
  replicas: 3
  storage: {size: 50Gi, className: ""}
  resources:
    requests: {cpu: "1", memory: 4Gi}
    limits: {memory: 4Gi}
  nodeSelector: {}
  tolerations: []

datanode:
  replicas: 3
  # The datanode's identity and certificate.
  storage: {size: 1Gi, className: ""}
  # The object data.
  disks: {count: 1, size: 500Gi, className: ""}
  resources:
    requests: {cpu: "1", memory: 4Gi}
    limits: {memory: 4Gi}
  nodeSelector: {}
  tolerations: []

gateway:
  replicas: 2
  # The gateway's certificates.
  storage: {size: 1Gi, className: ""}
  resources:
    requests: {cpu: "1", memory: 2Gi}
    limits: {memory: 2Gi}
  nodeSelector: {}
  tolerations: []
