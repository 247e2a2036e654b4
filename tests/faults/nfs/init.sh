# The guest's first process. The kernel's command line sets JOB and TOOLS, two folders of the host.
set -eu
export PATH=/usr/sbin:/usr/bin
: "$JOB" "$TOOLS"
[ $$ = 1 ]

# The root is the host's, read-only, with the NFS programs added. Changes go to the guest's own disk.
mount -t proc proc /proc
(
    export LD_LIBRARY_PATH=$TOOLS/usr/lib/x86_64-linux-gnu
    exec -a modprobe "$TOOLS/usr/bin/kmod" -d "$TOOLS" overlay
)
mount -t ext4 -o noinit_itable /dev/ubda "$JOB"
cd "$JOB"
mkdir tools changes work root scratch
mount -t hostfs -o "ro,$TOOLS" tools tools
mount -t overlay -o lowerdir=tools:/,upperdir=changes,workdir=work root root
mkdir -p root/{host,job,scratch,export,mnt/nfs}
mount --bind scratch root/scratch
mount -t hostfs -o "$JOB" job root/job
pivot_root root root/host
cd /

mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir -p /dev/shm
ln -s /proc/self/fd /dev/fd
ln -s fd/0 /dev/stdin
ln -s fd/1 /dev/stdout
ln -s fd/2 /dev/stderr
for folder in /run /dev/shm /var/lib/nfs; do mount -t tmpfs tmpfs $folder; done
chmod 1777 /scratch
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
echo '127.0.0.1 localhost' >/etc/hosts
printf '%s: files\n' passwd group hosts services protocols rpc >/etc/nsswitch.conf
echo '_rpc:x:64999:65534::/run/rpcbind:/usr/sbin/nologin' >>/etc/passwd

# This network exists only inside the guest, which has no network device.
modprobe -a nfsd nfsv4 nfsv3 veth bridge
echo nfs-server >/proc/sys/kernel/hostname
ip -batch - <<END
link set lo up
link add lan address 02:00:00:00:00:01 type bridge
address add 10.9.0.1/24 dev lan
END

mkdir -p /run/rpc_pipefs /run/rpcbind /var/lib/nfs/nfsdcld
touch /var/lib/nfs/etab /var/lib/nfs/rmtab
printf '[general]\npipefs-directory=/run/rpc_pipefs\n' >/etc/nfs.conf
mount -t nfsd nfsd /proc/fs/nfsd
mount -t rpc_pipefs pipes /run/rpc_pipefs
rpcbind
nfsdcld
rpc.mountd

# The host ends the guest once it sees the status.
status=0
bash /job/command </dev/null >>/job/output 2>&1 || status=$?
echo $status >/job/status
sleep 60
