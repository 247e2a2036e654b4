#!/usr/bin/env bash
# Builds the images of the work tree and of a release, each from its own Containerfile, and unpacks
# them once for all nodes. Usage: images.sh CACHE RELEASE, at the top of the repository.
set -euo pipefail
# Buildah's mounts and containerd end with these namespaces.
[ $$ = 1 ] || exec unshare --mount-proc --pid --kill-child bash "$0" "$@"
cache=$1 release=$2

IMAGE=registry.example.com/woodpecker
RECIPE=deploy/container/Containerfile
AUTHORITIES=/etc/ssl/certs/ca-certificates.crt

work=$cache/work
mkdir -p "$work" "$cache/imported"
mount -t tmpfs tmpfs "$work"
export BUILDAH_ISOLATION=chroot TMPDIR=$work

buildah() { command buildah --root="$cache/layers" --runroot="$work/run" --storage-driver=overlay "$@"; }
id_of() { buildah images --quiet "$IMAGE:$1" 2>/dev/null; }

# The base also serves as the container that holds a pod's namespaces, so its command only waits.
build_base() {
    local container
    container=$(buildah from scratch)
    buildah add --quiet "$container" "$cache/base.tar" /
    # Its pip reaches the same index as ours.
    printf '[global]\ncert = %s\n%s\n' $AUTHORITIES "${PIP_INDEX_URL:+index-url = $PIP_INDEX_URL}" >"$work/pip.conf"
    buildah copy --quiet "$container" "$work/pip.conf" /etc/pip.conf
    buildah copy --quiet "$container" $AUTHORITIES $AUTHORITIES
    buildah config --env PATH=/usr/local/bin:/usr/sbin:/usr/bin --cmd 'sleep infinity' "$container"
    buildah commit --quiet --rm "$container" "$IMAGE:base"
}

build() { # takes a tag, the source, and options
    buildah tag "$IMAGE:base" "$(awk '/^FROM/ {print $2; exit}' "$2/$RECIPE")"
    buildah bud --pull-never --tag "$IMAGE:$1" --file "$2/$RECIPE" "${@:3}" "$2"
}

unpack() {
    [ "$(id_of "$1")" != "$(cat "$cache/imported/$1" 2>/dev/null)" ] || return 0
    buildah push --quiet "$IMAGE:$1" "docker-archive:$work/image.tar:$IMAGE:$1"
    ctr --namespace k8s.io images import "$work/image.tar"
    rm "$work/image.tar"
    id_of "$1" >"$cache/imported/$1"
}

id_of base || build_base
if ! id_of "$release"; then
    git archive --prefix=release/ "$release" | tar -x -C "$work"
    build "$release" "$work/release"
fi
build new "$PWD" --layers

# This hides the socket of any containerd that the machine runs.
mount -t tmpfs tmpfs /run
echo 'version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]' >/run/containerd.toml
unshare --net containerd --config /run/containerd.toml --root "$cache/unpacked" --log-level error &
for tag in base "$release" new; do
    unpack "$tag"
done
kill $!
wait
