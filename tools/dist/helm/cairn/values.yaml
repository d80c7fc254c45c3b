# SPDX-License-Identifier: Apache-2.0

# The number of members. Change it with `helm upgrade RELEASE CHART --reuse-values --set replicas=N`. Without
# --reuse-values, Helm resets all other values, including the image.
replicas: 3

# The name of the Service, and the prefix of all other resource names. Defaults to the release name. It cannot be
# changed after installation.
fullnameOverride: ""

image:
  # The image name, including your registry.
  repository: localhost/cairn
  # The image tag. Defaults to the chart's version.
  tag: ""
  # The image pull policy: Always, IfNotPresent or Never.
  pullPolicy: ""
  # Image pull secrets for a private registry, such as [{ name: mine }].
  pullSecrets: []

storage:
  # The size of each member's PersistentVolumeClaim (PVC).
  size: 8Gi
  # The StorageClass. If empty, the Kubernetes cluster's default is used.
  className: ""
  # The PVC retention policy, such as { whenDeleted: Delete }. By default, PVCs are kept. A scale-down always keeps them.
  retentionPolicy: {}

# The Service that clients connect to.
service:
  # The Service type. Defaults to ClusterIP. For a load balancer, add its address to the SANs under `tls`.
  type: ""
  # Annotations for the Service.
  annotations: {}

networkPolicy:
  # Creates a NetworkPolicy that allows only members to reach the peer port.
  enabled: false
  # Who may reach the client port besides the release's own pods, in the format of a NetworkPolicy's `from`. Defaults to
  # every pod in the namespace.
  clientsFrom: []
  # Who may reach the members' metrics port, in the format of a NetworkPolicy's `from`. Defaults to everyone.
  metricsFrom: []

# The node selector for all pods: the members, the backup, the certificate issuer and the jobs.
nodeSelector: {}
# Tolerations for all pods.
tolerations: []
# The PriorityClass of all pods.
priorityClassName: ""
# Additional labels for all pods.
podLabels: {}
# Additional annotations for all pods.
podAnnotations: {}
# Replaces the whole pod security context of all pods. By default, they run as UID 65532 and meet the `restricted` Pod
# Security Standard. OpenShift assigns the UID itself, so there use
# { runAsNonRoot: true, seccompProfile: { type: RuntimeDefault } }.
podSecurityContext: {}
# Replaces the whole container security context in all pods.
containerSecurityContext: {}

# CPU and memory requests and limits for each member.
resources:
  requests: { cpu: 100m, memory: 256Mi }
# Affinity rules for the member pods.
affinity: {}
# Replaces the default spreading of members across nodes. Each constraint needs only a topologyKey, such as
# topology.kubernetes.io/zone.
topologySpreadConstraints: []
# Overrides fields of the members' startup probe, such as { failureThreshold: 360 }.
startupProbe: {}
# Overrides fields of the members' liveness probe.
livenessProbe: {}
# Overrides fields of the members' readiness probe.
readinessProbe: {}
# Additional environment variables for the members. Helm refuses one that sets a flag which the members also get.
extraEnv: []
# Additional volumes for the members.
extraVolumes: []
# Additional volume mounts for the members.
extraVolumeMounts: []

# Additional flags for each member, such as --quota-backend-bytes=8589934592.
extraArgs: []

# Auto-compaction. An empty value keeps the release's current setting, unless extraArgs has an --auto-compaction flag, or
# extraEnv has its variable. A value that is set here overrides that flag.
compaction:
  # How much history to keep: a duration, or a number of revisions in `revision` mode. 0 disables auto-compaction.
  # Defaults to 1h for a new release.
  retention: ""
  # The auto-compaction mode: `periodic` or `revision`. Defaults to `periodic` for a new release.
  mode: ""

# Serves the web console at /console on the client port.
console: false

auth:
  # With authentication, a client has only the permissions of the user in its certificate's CN, and RELEASE-root has all.
  # By default, a cluster that starts empty gets it, and any other keeps its state. `true` enables it in every cluster.
  # `false` starts an empty cluster without it, and does not disable it in one that runs.
  enabled: null

# An existing service account for the members, who mount its token. Set it if the namespace's `default` account has
# permissions that they should not get.
serviceAccountName: ""

rbac:
  # Creates the Kubernetes Roles with which the members read their StatefulSet's replica count and record their
  # cluster, and the chart's issuer writes the TLS secrets. If false, an administrator must apply templates/roles.yaml,
  # or a new cluster does not start.
  create: true

# The TLS secrets RELEASE-server, RELEASE-peer and RELEASE-root each hold ca.crt, tls.crt and tls.key. Members reload
# renewed certificates without a restart.
certManager:
  # If true, cert-manager issues the TLS secrets. If false, create them yourself, with the common name (CN) `peer` in
  # RELEASE-peer. By default, cert-manager is used if it is installed, and otherwise the chart runs its own issuer.
  enabled: null
  # An existing issuer, such as { name: mine, kind: ClusterIssuer }. The default is a CA dedicated to this release,
  # which is safer: with a shared issuer, only the name checks under `tls` keep other applications out.
  issuerRef: {}

tls:
  # Additional DNS SANs for the server certificate, such as the name of a load balancer.
  extraDnsNames: []
  # Additional IP SANs for the server certificate.
  extraIpAddresses: []
  # Which client certificates from the CA are accepted besides RELEASE-root. `commonName` accepts the CN `root` and the
  # CNs in clientNames. `dnsName` accepts the SANs in clientNames, so it also rejects the `root` of another release.
  # `any` accepts all. An empty value keeps the release's current setting. A new release needs this value with an
  # issuerRef, and defaults to `any` without one. If this value is empty, setting clientNames changes `any` to `commonName`.
  clientMatch: ""
  # The CNs or SANs of the clients to accept, depending on clientMatch.
  clientNames: []

# The DNS domain of the Kubernetes cluster, used for the Service's fully qualified name in the server certificate.
clusterDomain: cluster.local

# Access to the S3 server, for both backup and restore.
s3:
  # The name of a secret with the AWS_ environment variables, such as the credentials and the region.
  secret: ""
  # The name of a secret whose ca.crt holds the CA of the S3 endpoint. The image trusts no public CA.
  caSecret: ""

backup:
  # Enables continuous backup to this location, such as s3://BUCKET/PREFIX. `none` ends a running backup. Helm refuses
  # an upgrade that would end it because this value is empty.
  target: ""
  # The age public keys that the backup is encrypted to, such as [age1...]. A backup to an empty S3 target needs either
  # these or `unencrypted`.
  recipients: []
  # Stores all values and password hashes in the clear, also in a target that was encrypted so far.
  unencrypted: false
  # The window for point-in-time restore. Defaults to 7d for a new backup. An empty keepFor or keep leaves the current
  # retention unchanged, unless backup.extraArgs has --keep-for or --keep.
  keepFor: ""
  # The number of days for which one base backup per day is kept before the keepFor window. Defaults to 30 for a new
  # backup. If both keepFor and keep are 0, nothing is deleted.
  keep: ""
  # A list of additional flags for `cairnctl backup`, such as --interval=3s. If this is set, `helm template`
  # applies no default retention, because it cannot see whether a running backup keeps everything.
  extraArgs: null
  # Additional environment variables for the backup pod.
  extraEnv: []
  # Additional volumes for the backup pod.
  extraVolumes: []
  # Additional volume mounts for the backup pod.
  extraVolumeMounts: []

# Restores a backup. This works only for a new release with new volumes. Its members never start an empty cluster.
restore:
  # The backup to restore, such as s3://BUCKET/PREFIX.
  from: ""
  # For an encrypted backup, the name of a secret whose key.txt holds the age identity.
  identitySecret: ""
  # Additional flags for `cairnctl restore`, such as --to=2027-01-31T09:00:00Z for a point-in-time restore, or
  # --accept-loss=NAME.
  extraArgs: []
  # Additional environment variables for the restore job.
  extraEnv: []
  # Additional volumes for the restore job.
  extraVolumes: []
  # Additional volume mounts for the restore job.
  extraVolumeMounts: []

monitors:
  # Creates a PodMonitor and alerting rules for the Prometheus Operator.
  enabled: false
  # The labels by which your Prometheus selects the PodMonitor and the rules.
  labels: {}
