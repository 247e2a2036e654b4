# Lets Kafka clients outside the cluster connect. A client must reach each member separately, so
# each pod gets a load balancer of its own.
#
# 1. Turn on TLS (docs/guides/cluster.md), and add your cloud's annotation for internal load balancers.
# 2. Set OUTSIDE_DOMAIN in woodpecker.yaml, and apply both files.
# 3. Point woodpecker-0.OUTSIDE_DOMAIN at the first load balancer in your DNS, and so on.
#
# Clients then connect to woodpecker-0.OUTSIDE_DOMAIN:9094.
#
# The rest of this file is generated from deploy/helm by `make manifests`.
apiVersion: v1
kind: Service
metadata:
  name: woodpecker-0-outside
spec:
  type: LoadBalancer
  # A member can lead partitions a few seconds before its journal is ready.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: woodpecker-0}
  ports:
    - {name: kafka-outside, port: 9094}
---
apiVersion: v1
kind: Service
metadata:
  name: woodpecker-1-outside
spec:
  type: LoadBalancer
  # A member can lead partitions a few seconds before its journal is ready.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: woodpecker-1}
  ports:
    - {name: kafka-outside, port: 9094}
---
apiVersion: v1
kind: Service
metadata:
  name: woodpecker-2-outside
spec:
  type: LoadBalancer
  # A member can lead partitions a few seconds before its journal is ready.
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: woodpecker-2}
  ports:
    - {name: kafka-outside, port: 9094}
