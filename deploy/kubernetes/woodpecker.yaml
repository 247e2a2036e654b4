# Three members on three machines. Build deploy/container/Containerfile, and set the image below.
# Then run these commands with the URL of your store:
#   kubectl create secret generic woodpecker \
#     --from-literal=WOODPECKER_STORE=s3://bucket/cluster \
#     --from-literal=WOODPECKER_SECRET=$(openssl rand -hex 32)
#   kubectl apply -f woodpecker.yaml
#   kubectl exec woodpecker-0 -- woodpecker user add shop --read '*' --write '*' --manage '*'
#
# The pods need three machines with zone labels. For a smaller cluster, see `affinity` below.
#
# Whoever knows WOODPECKER_SECRET may do everything. If the pod's role gives no access to the
# bucket, add AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to the same Secret.
#
# Kafka clients in the cluster connect to woodpecker-bootstrap:9092 and log in with that user's key
# (SASL_PLAINTEXT, SCRAM-SHA-512). Native clients connect to its port 7300. For Kafka clients
# outside the cluster, see outside.yaml.
#
# For TLS and the console, render the chart with the values in docs/guides/kubernetes.md, using
# `helm template`.
#
# Before you scale down, drain the last member:
#   kubectl exec woodpecker-0 -- woodpecker node drain woodpecker-2 --wait
#
# The rest of this file is generated from deploy/helm by `make manifests`.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: woodpecker
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: woodpecker}
---
# The Secret can override these variables, unlike those of the pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: woodpecker-defaults
data:
  WOODPECKER_SECRET_FILE: /etc/woodpecker/secret/secret
---
apiVersion: v1
kind: Service
metadata:
  name: woodpecker
  labels: {app: woodpecker}
spec:
  clusterIP: None
  # Members find one another before they are ready.
  publishNotReadyAddresses: true
  selector: {app: woodpecker}
  ports:
    - {name: channels, port: 7300}
    - {name: journal, port: 7100}
    - {name: kafka, port: 9092}
    - {name: http, port: 7400}
---
# This address never changes, and leads only to members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: woodpecker-bootstrap
spec:
  selector: {app: woodpecker}
  ports:
    - {name: channels, port: 7300}
    - {name: kafka, port: 9092}
    - {name: http, port: 7400}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: woodpecker
spec:
  replicas: 3
  serviceName: woodpecker
  podManagementPolicy: Parallel
  # A journal may hold what is nowhere else yet.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels: {app: woodpecker}
  template:
    metadata:
      labels:
        app: woodpecker
      annotations:
        prometheus.io/port: "7400"
        prometheus.io/scrape: "true"
    spec:
      # Kubernetes would otherwise set variables that begin with WOODPECKER_, as settings do.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      # Two members on one machine could lose acknowledged messages together. Remove this rule only
      # for a trial on a single machine, as with kind or minikube.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: woodpecker}
      # A volume ties its member to the zone in which it first starts, so this is a requirement too.
      # Remove it if your machines have no zone label, or the pods stay Pending.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app: woodpecker}
      securityContext:
        fsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: woodpecker
          image: "woodpecker:0.8.0.dev0"
          imagePullPolicy: IfNotPresent
          args:
            - up
            - --name=$(POD_NAME)
            - --dir=/var/lib/woodpecker
            - --advertise=$(POD_NAME).woodpecker.$(POD_NAMESPACE).svc
            - "--host=0.0.0.0"
            - --kafka=0.0.0.0:9092
            - --kafka=outside@0.0.0.0:9094=$(POD_NAME).$(OUTSIDE_DOMAIN):9094
            - --http=0.0.0.0:7400
          env:
            - {name: OUTSIDE_DOMAIN, value: "kafka.example.com"}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Kubernetes 1.35 copies this label from the machine. Before that, the zone stays unset,
            # so neither consumers nor the placement of replicas can take it into account.
            - name: WOODPECKER_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # A new pod joins only if the ready members accept it, and then waits for DNS caches.
            - {name: ROLLOUT_READY_MEMBERS, value: "woodpecker-bootstrap.$(POD_NAMESPACE).svc:7400"}
            - {name: ROLLOUT_SETTLE_MS, value: "30000"}
          envFrom:
            - configMapRef: {name: woodpecker-defaults}
            - secretRef: {name: "woodpecker"}
          ports:
            - {name: channels, containerPort: 7300}
            - {name: journal, containerPort: 7100}
            - {name: kafka, containerPort: 9092}
            - {name: kafka-outside, containerPort: 9094}
            - {name: http, containerPort: 7400}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A member sizes its buffers by the memory limit, so it requests all of it.
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: journal, mountPath: /var/lib/woodpecker}
            - {name: tmp, mountPath: /tmp}
            - {name: secret, mountPath: /etc/woodpecker/secret, readOnly: true}
      volumes:
        - name: secret
          secret:
            secretName: "woodpecker"
            defaultMode: 0440
            # OLD_SECRET exists only while the secret is being rotated.
            optional: true
            items:
              - {key: WOODPECKER_SECRET, path: secret}
              - {key: OLD_SECRET, path: secret.old}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: journal
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
