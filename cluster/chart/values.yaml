# See docs/operating/kubernetes.md.

# Required, such as registry.example/quipu:0.4.0.
image: ""
imagePullSecrets: []

# Lowering it removes the last nodes from the cluster first.
replicas: 3

storage:
  # Disks of one machine, no network file system. Empty for the default class.
  className: ""
  # To change it later, see "enlarge volumes" in the manual.
  size: 100Gi

resources:
  requests: { cpu: "1", memory: 1Gi }
  limits: { memory: 2Gi }

# Spreads the nodes evenly over zones. Their rack is their zone in any case.
spreadOverZones: true
# Lets several nodes share a worker, whose loss can then stop the cluster.
shareWorkers: false
# A pod serves this long after it is told to stop. Kafka's clients may try the old address of the
# pod that was restarted before it for 30 s, and would wait if that pod got the leaderships earlier.
stopDelaySeconds: 30
nodeSelector: {}
tolerations: []
serviceAccountName: ""
podAnnotations: {}

# Settings of the nodes, such as { log-level: debug }. A change restarts them one by one.
config: {}
# Settings of the cluster, such as { backup.interval.ms: "1000" }. One that you remove here stays.
settings: {}

tls:
  # A Secret with ca.crt, tls.crt and tls.key. Without it, there are no logins.
  secret: ""
  # offer, require or closed. Change a running cluster one step at a time.
  security: closed

# The file of docs/operating/openid.md; use --set-file oidcIssuers=issuers.toml.
oidcIssuers: ""

# For clients outside Kubernetes.
external:
  # The host of each pod's Kafka Service, such as "{pod}.events.example.com". Empty for none.
  kafkaHost: ""
  # The URLs of the HTTP API's Service, such as [https://events.example.com]. Empty for none.
  httpOrigins: []
  type: LoadBalancer
  # For all these Services; in those of Kafka, {pod} is the pod's name.
  annotations: {}

store:
  # Turns the backup on, such as s3://BUCKET/FOLDER.
  url: ""
  # A Secret with variables for the nodes, such as AWS_ACCESS_KEY_ID.
  secret: ""

sql:
  replicas: 0
  # With TLS, a Secret with tls.crt and tls.key for RELEASE-sql.NAMESPACE.svc.
  tlsSecret: ""
  # Either gives access to the bucket in the setting sql.copy.url, which the nodes need too.
  secret: ""
  serviceAccountName: ""
  resources: {}

# Runners of rules, by any name:
#   shop:
#     file: ""      # the rules; use --set-file rules.shop.file=rules.toml
#     replicas: 2
#     secret: ""    # a Secret with variables, such as QUIPU_TOKEN and those of webhooks
#     resources: {}
rules: {}

# For the Prometheus operator, and Grafana's sidecar.
monitoring:
  enabled: false
  # Those that your Prometheus selects by.
  labels: {}
  # With TLS, a Secret whose key `token` may describe the cluster.
  tokenSecret: ""
