#!/usr/bin/env bash
# Runs Kubernetes with four nodes in three zones on one machine. cluster.py calls it, as
# `cluster.sh STATE STEP`, where STATE is the cluster's directory.
#
# The cluster has its own network, mount, pid and cgroup namespaces, and no route out. It can write
# only the sysctls of its own networks, and sees only cgroups that it made below the caller's.
# The hub runs the control plane, DNS and the bucket, and each node has namespaces inside the hub's.
#
# Node N has the address 10.77.0.1N, and its pods are in 10.78.N.0/24.
set -euo pipefail
self=$(realpath "$0")
here=$(dirname "$self")
state=$1

HUB=10.77.0.1
SERVICES=10.79.0.0/24
ZONES=([1]=a [2]=b [3]=c [4]=a)
ISOLATED=(unshare --mount-proc --pid --cgroup --uts --ipc --kill-child)

start() { "$@" &>"$state/logs/$(hostname)-$(basename "$1")" & }

await() {
    for _ in {1..180}; do
        "$@" &>/dev/null && return
        sleep 1
    done
    echo "this never succeeded: $*" >&2
    return 1
}

hierarchies() { grep -v '^0:' /proc/self/cgroup | cut -d: -f2-; }

# Moves this shell into new cgroups below its present ones, and prints them.
descend() {
    local kind path group
    while IFS=: read -r kind path; do
        group=/sys/fs/cgroup/${kind#name=}${path%/}/$1
        mkdir "$group"
        echo "$group"
        [ "$kind" != cpuset ] || cp "$group"/../cpuset.{cpus,mems} "$group"
        # By default, the dozens of processes in it would together weigh as much as one outside.
        [ ! -e "$group/cpu.shares" ] || echo 4096 >"$group/cpu.shares"
        echo $BASHPID >"$group/cgroup.procs"
    done <<<"$(hierarchies)"
}

# Hides the machine's cgroups and sockets, and makes its kernel settings read-only.
confine() {
    local kind
    [ $$ = 1 ] || { echo "this step runs only in new namespaces" >&2 && exit 2; }
    hostname "$1"
    umount --lazy /sys
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    for kind in $(hierarchies | cut -d: -f1); do
        mkdir "/sys/fs/cgroup/${kind#name=}"
        mount -t cgroup -o "${kind/name=/none,name=}" cgroup "/sys/fs/cgroup/${kind#name=}"
    done
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    mount -t tmpfs tmpfs /run
    ip link set lo up
}

start_control_plane() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >tokens
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=hub -addext subjectAltName=IP:$HUB \
        -keyout hub.key -out hub.crt 2>/dev/null
    kubectl config set-cluster own --server=https://$HUB:6443 --certificate-authority=hub.crt --embed-certs
    kubectl config set-credentials admin --token="$token"
    kubectl config set-context own --cluster=own --user=admin
    kubectl config use-context own

    start etcd --data-dir /run/etcd
    # The feature gate tells pods their zones, as version 1.35 does by default.
    start kube-apiserver --etcd-servers=http://127.0.0.1:2379 --{bind,advertise}-address=$HUB \
        --token-auth-file=tokens --authorization-mode=RBAC --service-cluster-ip-range=$SERVICES \
        --tls-cert-file=hub.crt --tls-private-key-file=hub.key \
        --service-account-{key-file,signing-key-file}=hub.key --service-account-issuer=https://$HUB:6443 \
        --kubelet-preferred-address-types=InternalIP --feature-gates=PodTopologyLabelsAdmission=true
    await kubectl get --raw /readyz
    start kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 \
        --root-ca-file=hub.crt --service-account-private-key-file=hub.key --flex-volume-plugin-dir=/run/flex
    start kube-scheduler --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
    start coredns -conf "$here/Corefile"
}

start_node() {
    local name=node-$1 other
    ip netns add "$name"
    ip link add "$name" up master lan type veth peer name eth0 netns "$name"
    ip route add "10.78.$1.0/24" via "10.77.0.1$1"
    ip -n "$name" address add "10.77.0.1$1/24" dev eth0
    ip -n "$name" link set eth0 up
    ip -n "$name" route add $SERVICES dev eth0
    # Packets to a pod that is gone get no answer, as in most clouds.
    ip -n "$name" route add blackhole "10.78.$1.0/24"
    for other in "${!ZONES[@]}"; do
        [ "$other" = "$1" ] || ip -n "$name" route add "10.78.$other.0/24" via "10.77.0.1$other"
    done
    (
        descend "$name"
        exec nsenter --net="/run/netns/$name" "${ISOLATED[@]}" bash "$self" "$state" node "$1"
    ) &>"logs/$name" &
}

# Killing this process ends all others, and their mounts and networks go with them.
step_run() {
    echo $$ >"$state/pid"
    descend "woodpecker-kubernetes-$$" >"$state/cgroups"
    exec "${ISOLATED[@]}" --net bash "$self" "$state" hub
}

step_hub() {
    local number
    confine hub
    cd "$state"
    export KUBECONFIG=$state/kubeconfig HOME=$state
    ip link add lan type bridge
    ip link set lan address 02:00:00:00:00:01 up
    ip address add $HUB/24 dev lan
    ip route add $SERVICES via 10.77.0.11
    printf 'nameserver %s\nsearch svc.cluster.local cluster.local\noptions ndots:5\n' $HUB >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf

    mkdir -p drive/bucket
    start minio server drive --quiet --address $HUB:9000
    start_control_plane
    start "$PYTHON" -m tests.faults.kubernetes.own.cloud
    for number in "${!ZONES[@]}"; do
        start_node "$number"
    done
    await kubectl apply -f "$here/cloud.yaml"
    for number in "${!ZONES[@]}"; do
        await kubectl wait --for=condition=Ready --timeout=5s "node/node-$number"
    done
    await kubectl get serviceaccount/default
    touch ready
    wait
}

step_node() {
    local own=$state/node-$1 file setting
    confine "node-$1"
    mkdir -p "$own"/{lib,log} /run/cni
    # The nodes share the files of the unpacked images, but each writes to its own databases.
    cp -al "$CACHE/unpacked" "$own/lib/containerd"
    for file in "$own"/lib/containerd/*/*.db; do
        cp "$file" "$file.own"
        mv "$file.own" "$file"
    done
    mount --bind "$own/lib" /var/lib
    mount --bind "$own/log" /var/log
    mount --make-rshared /
    cd /run
    sed "s/NODE/$1/" "$here/pods.conflist" >cni/pods.conflist

    # The kubelet insists on these values. It reads them from plain files, and the machine keeps its own.
    for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
        kernel/keys/{root_maxkeys=1000000,root_maxbytes=25000000}; do
        echo "${setting#*=}" >"${setting##*/}"
        mount --bind -o ro "${setting##*/}" "/proc/sys/${setting%=*}"
    done
    echo 1 >/proc/sys/net/ipv4/ip_forward
    # The hub reaches Services through a node, which must treat it like one of its pods.
    echo 0 | tee /proc/sys/net/ipv4/conf/{all,eth0}/send_redirects

    start containerd --config "$here/containerd.toml"
    await ctr version
    start kubelet --config="$here/kubelet.yaml" --kubeconfig="$KUBECONFIG" --node-ip="10.77.0.1$1" \
        --cluster-dns=$HUB --max-open-files="$(ulimit -Hn)" \
        --node-labels="topology.kubernetes.io/zone=${ZONES[$1]}"
    start kube-proxy --kubeconfig="$KUBECONFIG" --cluster-cidr=10.78.0.0/16 --oom-score-adj=0 \
        --conntrack-{max-per-core,tcp-timeout-established,tcp-timeout-close-wait}=0
    wait
}

# Runs a command in the hub's network, with the cluster's DNS.
step_enter() {
    local pid
    pid=$(cat "$state/pid")
    grep -qzxF "$state" "/proc/$pid/cmdline" || { echo "this cluster has ended" >&2 && exit 2; }
    exec nsenter --target "$pid" --net unshare --mount \
        sh -c 'mount --bind "$0" /etc/resolv.conf && exec "$@"' "$state/resolv.conf" "$@"
}

"step_$2" "${@:3}"
