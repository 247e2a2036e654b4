# docs/guides/kubernetes.md explains how to install this chart.

# A parent chart can name this as the dependency's condition.
enabled: true
# Replaces the release's name in all objects. Set it in a parent chart that uses that name itself.
# Never change it later, because the members would get new names and empty volumes.
fullnameOverride: ""

# Build it from deploy/container/Containerfile.
image: woodpecker:0.8.0.dev0
imagePullSecrets: []

# Drain the last member before you lower this number.
members: 3

autoscaling:
  # Runs members without journals or volumes under a HorizontalPodAutoscaler, which replaces
  # members and storage. Mode quorum then needs journals outside this release. Kubernetes cannot
  # remove the volumes of an existing StatefulSet, so choose this when you install.
  enabled: false
  # An alert fires if fewer are running.
  minMembers: 2
  # With outside.domain, this many load balancers always exist.
  maxMembers: 8
  # The average use at which members are added, as a percentage of cpu.
  cpuPercent: 60
  # Also adds members while producers are slowed, which a full network causes at little CPU use.
  # The custom metrics API must serve woodpecker_stream_slowed_channels, as prometheus-adapter does.
  whenSlowed: false
  # Also adds members while they hold more sessions of Kafka producers than this on average, or 0.
  # The custom metrics API must serve woodpecker_kafka_producer_sessions, summed for each pod.
  sessionsPerMember: 0

# The Secret whose keys become environment variables. It needs WOODPECKER_STORE and
# WOODPECKER_SECRET, and may hold the bucket's credentials. The chart never creates it.
# The default is woodpecker. Releases that share a store form one cluster, so `helm install` refuses
# the default if another release uses it. `helm template` and Argo CD cannot check that.
existingSecret: ""
# Members read WOODPECKER_SECRET from a file, so that it can change while they run. Turn this off
# if the Secret has neither that key nor WOODPECKER_SECRET_FILE.
mountSecret: true

bucket:
  # A ConfigMap whose ca.crt is the CA of a private S3 server. Pods read it when they start.
  caConfigMap: ""

# A pod that joins running members gets no logs back for this long. Clients may still have its old
# address, which does not answer: CoreDNS and Java cache addresses for 30 seconds, and librdkafka
# tries to connect for as long. Members still fail over to it at once. It stays unready for a third
# longer, so that its logs have returned before the next pod stops.
settleSeconds: 30

# Listens on IPv6 as well as IPv4. With an image of 0.3.0 or older, Kafka's ports then lose IPv4.
ipv6: false

# An existing service account whose role gives access to the bucket.
serviceAccountName: ""

# On AKS, a pod gets that role only with the label azure.workload.identity/use: "true".
podLabels: {}
podAnnotations: {}

# These keys replace the chart's own, which satisfy the restricted Pod Security Standard.
podSecurityContext: {}
securityContext: {}
# Leaves runAsUser and fsGroup to the platform, as OpenShift requires.
assignedUserId: false

# These choose the machines, and are passed to the pods as they are.
nodeSelector: {}
tolerations: []

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. Naming one turns TLS on.
  existingSecret: ""
  # Also serves the metrics, the probes and the console over TLS. Scrapers must then use https.
  http: false

console:
  # Serves the console through the Service RELEASE-console. It always asks for a login, and needs
  # tls.http or behindTlsProxy.
  enabled: false
  # The host names that users type, besides localhost and RELEASE-console.NAMESPACE.svc.
  hosts: []
  # Lets users send messages, reset consumers and drain members, within their permissions.
  write: false
  # States that a proxy terminates TLS, and that the network between it and the pods is trusted.
  behindTlsProxy: false

oauth:
  # Naming an issuer lets clients log in with its tokens. It needs tls.existingSecret.
  issuer: ""
  # A token must name one of these.
  audiences: []
  # The claim that names the audience, if that is not aud.
  audienceClaim: ""
  # The claim that names the user, if that is not sub.
  userClaim: ""
  # The claim with the user's groups or roles.
  groupsClaim: ""
  # Where the issuer's keys are, if its discovery document should not be used.
  jwksUrl: ""
  # A ConfigMap whose ca.crt is the issuer's CA, if that is a private one.
  caConfigMap: ""
  # More issuers by name, each with the settings that a table of oauth_issuers has.
  issuers: {}

serviceMonitor:
  # Adds a ServiceMonitor for the Prometheus Operator.
  enabled: false
  # The labels by which your Prometheus selects it.
  labels: {}

zones:
  # Spreads the members evenly over zones. The machines then need zone labels.
  spread: true
  # The zones in which members may run. An empty list allows all.
  only: []

# Turn this off only for a trial on a single machine.
separateMachines: true

outside:
  # Gives each pod a load balancer, which Kafka clients reach at POD.DOMAIN:9094. It needs
  # tls.existingSecret or trustedNetwork.
  domain: ""
  # States that the load balancers are internal, and that their network is trusted without TLS.
  trustedNetwork: false
  # For example, your cloud's annotation for internal load balancers.
  annotations: {}

cpu: "1"
memory: 2Gi
# Requests and limits that override cpu and memory. A request that is missing equals its limit.
# A request for memory is also its limit, unless you give both.
resources: {}
storage: 20Gi
storageClassName: ""

# More arguments for `woodpecker up`, such as --linger-ms=250.
extraArgs: []
# These are passed to the pods as they are.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
