# single:  one pod without replication. It needs no other value.
# cluster: one StatefulSet per zone, whose pods run all roles. It needs a bucket.
# roles:   separate pods for each role. It needs a bucket.
# The shape of an installation cannot change.
shape: single

# These three values cannot change after the installation.
# Replaces "duramen", or the alias of a subchart, in object names and in the label app.kubernetes.io/name.
nameOverride: ""
# Replaces the whole prefix of the object names.
fullnameOverride: ""
# An existing namespace for the objects. Defaults to the namespace of the release.
namespaceOverride: ""

# Added to all objects and pods, but not to selectors and volume claims. A change restarts the pods.
commonLabels: {}
commonAnnotations: {}

# Values that a parent chart shares with its subcharts. Other keys are ignored.
#   imageRegistry     replaces image.registry
#   imagePullSecrets  is added to imagePullSecrets
#   storageClass      applies if storageClass is empty, and so does defaultStorageClass
global: {}

image:
  # If set, it replaces a registry at the start of "repository".
  registry: ""
  repository: duramen
  # Defaults to the version of the chart.
  tag: ""
  # Such as sha256:…. It takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # The same as imagePullSecrets.
  pullSecrets: []
# Names of Secrets, or objects with a name.
imagePullSecrets: []

# The "bucket" section of the configuration file, such as:
#   backend: s3
#   s3: {endpoint: s3.eu-central-1.amazonaws.com, bucket_name: metrics}
# By default, the shape "single" stores the blocks on its volume.
bucket:
  # Secret whose entries become environment variables, such as DURAMEN_BUCKET_S3_ACCESS_KEY_ID and
  # DURAMEN_BUCKET_S3_SECRET_ACCESS_KEY. For workload identity on AWS, set s3.iam to true instead.
  existingSecret: ""

# Any other section of the configuration file, such as {limits: {retention_period: 400d}}. A change
# restarts the pods. The settings are visible in the pod annotations, so the chart rejects secrets.
# Pass them in extraEnv, with a secretKeyRef.
settings: {}

# Limits by tenant, such as {team-a: {max_global_series_per_user: 2000000}}. A change needs no restart.
# Quote a tenant ID that looks like a number or a boolean, because Helm would change it.
overrides: {}
# Limits of all tenants, as in the section "defaults" of an overrides file. They take precedence over
# settings.limits. A change needs no restart. Release 0.2.0 rejects them, so set them after the upgrade.
defaults: {}
# Secret with a complete overrides file in its entry "overrides.yaml". Use it instead of "overrides" if
# an Alertmanager URL contains a password or a token.
overridesSecret: ""

# Secret with the operator's configuration of the built-in Alertmanager in its entry "alertmanager.yml".
# Other entries, such as templates, become files in the same directory. After a change of the Secret,
# "helm upgrade" validates it and restarts the rulers.
alertmanagerSecret: ""

# Without these values, a new installation generates its tokens, in a Secret whose name ends in "-tokens".
auth:
  # Secret with your own tokens. It has these entries:
  #   credentials.yaml  the credentials file
  #   monitor-token     a token with the permission "monitor", if podMonitor is enabled
  #   test-token        a token that may read and write the tenant "helm-test", for "helm test"
  existingSecret: ""
  # The two lists of the credentials file, as an alternative to existingSecret. See docs/how-to/single-sign-on.md.
  credentials: null
  issuers: []
  # Adds the issuer "kubernetes", which accepts service-account tokens with the audience "duramen". Set it to
  # the "issuer" in the output of: kubectl get --raw /.well-known/openid-configuration
  # With existingSecret, the chart only mounts /etc/duramen/kubernetes/client.yaml, and your file lists the issuer.
  serviceAccountIssuer: ""
  # Secret whose entries become files in /etc/duramen/auth-files, such as the client secret of an issuer.
  # Without existingSecret, it also holds monitor-token and test-token.
  filesSecret: ""
  # Declares that a proxy or the network authenticates all clients. Without credentials, requests then need no token,
  # and every client that reaches the pods can read and write all tenants.
  exposeWithoutTokens: false

clusterKey:
  # Secrets with the keys that encrypt the traffic between members, in their entry "key". Members
  # encrypt with the first key and accept all keys. A hook creates each Secret that does not exist.
  # Defaults to one Secret whose name ends in "-key".
  secrets: []

# Each sample is stored in three zones. The names cannot change. Set a nodeSelector for each zone,
# such as {topology.kubernetes.io/zone: eu-central-1a}. Without it, the zones use different nodes,
# and only prefer different availability zones.
zones:
  - {name: a, nodeSelector: {}}
  - {name: b, nodeSelector: {}}
  - {name: c, nodeSelector: {}}

# Each pod derives the sizes of its caches and buffers from resources.limits.memory, which must be at least 512Mi.
# See "Memory budgets" in docs/operations/capacity-planning.md.

# The pods of the shapes "single" and "cluster". About 25% of their memory is reserved for active series.
server:
  # Applies to the shape "cluster".
  replicasPerZone: 1
  # Size of the volume. It can grow if the storage class allows volume expansion.
  storage: 20Gi
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 2Gi}

# The pods of the shape "roles". Each section, and "server", also accepts podLabels, podAnnotations,
# nodeSelector, tolerations, affinity, topologySpreadConstraints, priorityClassName, initContainers and extraContainers.
distributor:
  # The pods are spread over the zones. service.preferSameZone needs a pod in each zone.
  replicas: 3
  autoscaling: {enabled: false, maxReplicas: 10, cpuUtilization: 70}
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 1Gi}
ingester:
  replicasPerZone: 1
  storage: 50Gi
  resources:
    requests: {cpu: 500m, memory: 4Gi}
    limits: {memory: 4Gi}
querier:
  replicasPerZone: 1
  # maxReplicas applies to each zone.
  autoscaling: {enabled: false, maxReplicas: 5, cpuUtilization: 70}
  resources:
    requests: {cpu: 250m, memory: 2Gi}
    limits: {memory: 2Gi}
storeGateway:
  replicas: 2
  storage: 20Gi
  resources:
    requests: {cpu: 250m, memory: 2Gi}
    limits: {memory: 2Gi}
compactor:
  replicas: 1
  storage: 20Gi
  resources:
    requests: {cpu: 250m, memory: 2Gi}
    limits: {memory: 2Gi}
ruler:
  replicas: 2
  storage: 1Gi
  resources:
    requests: {cpu: 100m, memory: 1Gi}
    limits: {memory: 1Gi}

# Storage class of all volumes. It cannot change. If empty, the default class is used. "-" means no class.
storageClass: ""

# The service account of the server, backup and test pods. It needs no RBAC permissions.
serviceAccount:
  # Set it to false to use an existing service account.
  create: true
  # Defaults to the prefix of the object names, or to "default" if create is false.
  name: ""
  labels: {}
  # For workload identity, such as eks.amazonaws.com/role-arn.
  annotations: {}
  # Mounts the Kubernetes API token, for example for a sidecar. The name automountServiceAccountToken is also accepted.
  automount: false

rbac:
  # Creates the Role and the RoleBinding of the hooks. If false, set rollout.existingServiceAccount.
  create: true

# The four Services for clients. The section also accepts loadBalancerClass, loadBalancerSourceRanges,
# externalTrafficPolicy, internalTrafficPolicy, trafficDistribution, sessionAffinity, ipFamilyPolicy and ipFamilies.
service:
  type: ClusterIP
  port: 9009
  # Routes the clients of the Services "write" and "read" to pods in their own zone, or to all pods if that zone has
  # no ready pod. Set it to false if most clients run in one zone, because that zone's pods would get all the load.
  preferSameZone: true
  labels: {}
  annotations: {}
  # Settings of one Service: all of the above except for port, and also nodePort, clusterIP and loadBalancerIP.
  write: {}
  read: {}
  ruler: {}
  compactor: {}

# These values apply to all pods, including hooks, tests and backups.
nodeSelector: {}
tolerations: []
priorityClassName: ""
# podAffinity and podAntiAffinity apply only to server pods. Ingesters of different zones never share a node.
affinity: {}
# User and group ID of the pods. Set it to false on OpenShift, which assigns the IDs.
runAsUser: 65532
# Each field replaces the chart's default for that field. The defaults meet the "restricted" Pod Security Standard.
# A field with the value null is removed, and "enabled: false" removes all fields.
podSecurityContext: {}
# Applies to the chart's own containers. The name securityContext is also accepted.
containerSecurityContext: {}

# These values apply to all server pods.
podLabels: {}
podAnnotations: {}
# A constraint without labelSelector selects the pods of the same role. By default, pods without an ingester prefer
# different zones and nodes. To place ingesters in availability zones, use "zones" instead.
topologySpreadConstraints: []
# These containers are added unchanged, so they need their own securityContext.
initContainers: []
extraContainers: []
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

rollout:
  # Maximum time that the hooks wait for each step, such as the restart of one zone.
  timeout: 30m
  # Labels and annotations of the hook, test and backup pods, for example to disable a service mesh sidecar.
  podLabels: {}
  podAnnotations: {}
  # Resources of each hook and test container.
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 256Mi}
  # Service account of the hooks. If empty, the chart creates one for the duration of each change.
  existingServiceAccount: ""
  # Validates the configuration before any object changes. Disable it if the configuration needs a Secret that the
  # same change creates, or a file that an init container writes.
  checkConfig: true
  # To add an alias of this chart to an installed release, list the aliases that the release already has.
  otherAliases: []

# A CronJob that copies the bucket. See docs/how-to/backup-and-restore.md.
backup:
  enabled: false
  # A bucket URL, or a directory in extraVolumeMounts.
  destination: ""
  schedule: "17 3 * * *"
  # Ends a stuck job after 23 hours, because it would prevent all later backups.
  activeDeadlineSeconds: 82800
  # The alert DuramenBackupTooOld fires if no backup succeeds for this long. A change restarts the pods.
  maxAge: 36h
  # "blocks" reads both buckets completely in each run. "sent" verifies only new objects.
  verify: blocks
  # Volumes of the backup pod, for the destination or for its credentials_file.
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: {cpu: 100m, memory: 512Mi}
    limits: {memory: 2Gi}

networkPolicy:
  # Restricts gRPC and gossip to the pods of this release.
  enabled: true
  # NetworkPolicy peers that may use the HTTP port, in addition to this release. If empty, all may.
  httpFrom: []

# Serves all HTTP endpoints under one host name.
ingress:
  enabled: false
  className: ""
  labels: {}
  annotations: {}
  host: ""
  # Secret with the TLS certificate.
  tlsSecret: ""

# The equivalent of the Ingress for the Gateway API. It also routes OTLP over gRPC.
httpRoute:
  enabled: false
  labels: {}
  annotations: {}
  parentRefs: []
  hostnames: []

# These two objects need the Prometheus Operator. Their labels must match its selectors.
podMonitor:
  enabled: false
  labels: {}
# Duramen evaluates the same alerts. If a cluster and Prometheus notify the same receivers, set
# settings.own_metrics.cluster_alerts to false.
prometheusRule:
  enabled: false
  labels: {}

# One ConfigMap per dashboard, for the sidecar of the Grafana chart.
dashboards:
  enabled: false
  labels: {grafana_dashboard: "1"}
