apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# With this, the kubelet accepts that it cannot change the machine.
featureGates: {KubeletInUserNamespace: true}
oomScoreAdj: 0
failSwapOn: false
volumePluginDir: /run/flex
# Only the cluster's own network reaches the kubelet.
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDomain: cluster.local
resolvConf: ""
# A changed Secret reaches the pods within this time, instead of a minute.
syncFrequency: 15s
# An image that was removed could not be pulled again.
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
