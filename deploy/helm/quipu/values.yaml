# No image is published. Build one with deploy/Dockerfile, and push it to your registry.
image:
  repository: localhost/quipu
  # TAG or TAG@DIGEST. Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# A Secret whose key `secret` holds the output of `quipu secret new`. If empty, the chart generates one and keeps it.
# Tools that only render the chart, such as Argo CD, would generate a new one each time, and need this setting.
existingSecret: ""

# quipu.toml of all nodes; see docs/CONFIG.md.
config: ""

clusterDomain: cluster.local

# IPv4 or IPv6: the family of the pods' addresses, or on a dual-stack cluster the primary one.
ipFamily: IPv4

# The service account of all pods, for example for a cloud identity that gives access to object stores.
serviceAccount:
  create: false
  # Defaults to the Service's name with `create`, and to the namespace's default account without.
  name: ""
  annotations: {}

# Fields that replace or add to those of the pods' securityContext. runAsUser, runAsGroup and fsGroup default to 65532.
# Before you change runAsUser of a running cluster, see docs/KUBERNETES.md.
podSecurityContext: {}
# Omits those three defaults, for platforms that assign the ids, such as OpenShift.
platformAssignsIds: false

masters:
  # Three tolerate one failure, and five tolerate two. Run `quipu master remove` before you lower it.
  replicas: 3
  # Replaces `--expect=REPLICAS`, for images without that flag.
  bootstrapArgs: null
  # Further names by which clients reach the masters.
  hostNames: []
  # A kubernetes.io/tls Secret with a certificate that browsers accept.
  tlsSecret: ""
  # A DNS name in that certificate, for the ServiceMonitor and for commands in the masters' pods. Defaults to
  # SERVICE.NAMESPACE.svc, which `helm test` and KEDA always need.
  tlsName: ""
  # Its CA. Defaults to /tls/ca.crt, which is the Secret's key `ca.crt`. Public CAs are in /etc/ssl/certs/ca-certificates.crt.
  tlsCaFile: ""
  # Allows an upgrade that interrupts the quorum because a master is down.
  ignoreQuorum: false
  storage:
    # To change either later, see "Full disk" in docs/KUBERNETES.md.
    size: 20Gi
    className: null
  # Without a CPU request, a busy node causes elections.
  resources:
    requests: {cpu: 200m, memory: 512Mi}
  # A master listens once it has opened its store, which can take minutes.
  startupProbe: {httpGet: {path: /healthz, port: https, scheme: HTTPS}, periodSeconds: 2, failureThreshold: 300}
  livenessProbe: {httpGet: {path: /healthz, port: https, scheme: HTTPS}, timeoutSeconds: 5, failureThreshold: 6}
  readinessProbe: {httpGet: {path: /readyz, port: https, scheme: HTTPS}, periodSeconds: 2, timeoutSeconds: 2}
  env: []
  volumes: []
  volumeMounts: []
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}

workers:
  # Ignored with autoscaling.
  replicas: 2
  # Concurrent shards; overrides worker.slots of `config`. For dedicated capacity, request one CPU for each.
  slots: 1
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  startupProbe: {exec: {command: [/usr/bin/quipu, health, --live]}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 30}
  livenessProbe: {exec: {command: [/usr/bin/quipu, health, --live]}, timeoutSeconds: 5, failureThreshold: 6}
  readinessProbe: {exec: {command: [/usr/bin/quipu, health, --ready]}, periodSeconds: 5, timeoutSeconds: 5}
  # Longer than worker.drain_ms.
  terminationGracePeriodSeconds: 90
  env: []
  volumes: []
  volumeMounts: []
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}

service:
  type: ClusterIP
  annotations: {}

topologySpread:
  # With DoNotSchedule, pods run only on nodes that have all of these labels.
  keys: [kubernetes.io/hostname, topology.kubernetes.io/zone]
  whenUnsatisfiable: ScheduleAnyway

networkPolicy:
  enabled: true
  # The peers that may reach the API; all if empty. Include Prometheus, KEDA and the Ingress controller.
  clients: []

autoscaling:
  # none; cpu (HPA); backlog (HPA on the external metric quipu_workers_wanted); keda (ScaledObject on /v1/scale).
  mode: none
  # Only keda allows 0.
  min: 1
  max: 8
  cpuPercent: 70
  # The masters already wait for scale.down_after_ms, so backlog and keda need little more.
  downStabilizationSeconds: 60
  # Selects this release's series of the external metric.
  metricLabels: {}
  keda:
    # Skips the verification of the masters' certificate. The alternative is to give KEDA the cluster's CA.
    unsafeSsl: false

# A Secret with the keys `token` (of the role `read`) and `ca.pem`, for the ServiceMonitor and KEDA. The token must not
# end in a newline; docs/KUBERNETES.md has the commands.
readerSecret: ""

# Both need the Prometheus Operator.
monitoring:
  serviceMonitor: false
  alerts: false
  labels: {}
