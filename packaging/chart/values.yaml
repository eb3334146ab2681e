# Build the image from packaging/container, and push it to your registry. Required.
image: ""
imagePullSecrets: []

# A Secret with two keys: `cluster`, which admits nodes, and `password`, the first password of the
# superuser postgres. The chart generates neither, because a renderer without access to Kubernetes
# would generate new ones each time. Required.
secret: ""

# The number of nodes. Before you lower it, run `quorate remove` for the last pod.
replicas: 3

# Whether two pods may share a Kubernetes node, whose loss could then cost the majority.
shareHosts: false

storage:
  size: 10Gi
  className: ""

# The first cluster document, as TOML. The chart adds `strict_reads = true`. A cluster that exists
# keeps its own document: change that with `quorate config`.
document: ""

# More variables for `quorate start`, or credentials for the archive, as in a container's `env`.
env: []

resources: {}
sharedMemory: 256Mi
nodeSelector: {}
tolerations: []
podAnnotations: {}

service:
  type: ClusterIP
  port: 5432

# A new pod counts as started once this probe passes. The default waits until it writes or streams,
# so that a rolling update never stops the next pod early. Use /ready if a pod has a role other than
# `ha` or `read`.
startupPath: /read-only

clusterDomain: cluster.local
