"""Finds a path's file system. Locks, direct writes and syncs are trusted on known local ones."""

import os
import re
from pathlib import Path

from woodpecker.errors import InvalidRequest

# On these, O_DIRECT, flock, mmap and fsync behave as ``file`` mode needs. Network, FUSE and stacked
# file systems are left out on purpose, because some of them silently break one of these.
LOCAL_FILE_SYSTEMS = frozenset(
    {"bcachefs", "btrfs", "ext2", "ext3", "ext4", "f2fs", "jfs", "tmpfs", "xfs", "zfs"}
)
# Large objects bypass the page cache on these. tmpfs and older ZFS would only pretend to.
DIRECT_FILE_SYSTEMS = LOCAL_FILE_SYSTEMS - {"tmpfs", "zfs"} | {"overlay"}
# These overwrite a file's existing blocks. The others allocate new blocks for every write.
IN_PLACE_FILE_SYSTEMS = frozenset({"ext2", "ext3", "ext4", "xfs"})
UNKNOWN = "unknown"
# On these, other machines may have the same files open without seeing SQLite's shared memory.
SHARED_FILE_SYSTEMS = frozenset(
    {"9p", "afs", "beegfs", "ceph", "cifs", "gfs2", "glusterfs", "gpfs", "lustre", "nfs", "nfs4"}
    | {"ocfs2", "smb3", "smbfs", "virtiofs"}
    | {"fuse.gcsfuse", "fuse.glusterfs", "fuse.rclone", "fuse.s3fs", "fuse.sshfs"}
)
# It has no operation that syncs a directory. The kernel reports success, so a test cannot find this.
_SSHFS = "fuse.sshfs"
_MOUNTS = Path("/proc/self/mountinfo")  # Exists on Linux only.


def is_local(path: Path) -> bool:
    """Return whether ``path``, which need not exist yet, is on a trusted local file system."""
    return file_system_of(path) in LOCAL_FILE_SYSTEMS


def file_system_of(path: Path) -> str:
    """Return the file system type of ``path``, which need not exist yet, or "unknown"."""
    return _mount_of(path)[0]


def is_nfs3(path: Path) -> bool:
    """Return whether ``path`` is on a mount of NFS 3 or older."""
    kind, options = _mount_of(path)
    return kind == "nfs" and not any(option.startswith("vers=4") for option in options)


def why_unsafe(path: Path) -> str:
    """Say why the mount of ``path`` can lose acknowledged writes, or return "" if none is known."""
    kind, options = _mount_of(path)
    if kind == _SSHFS:
        return (
            "sshfs cannot sync a directory and can hide the files that other machines create, "
            "which would lose data; use a bucket, NFS 4 or a local disk"
        )
    safe = {"lookupcache=pos", "lookupcache=positive", "lookupcache=none"}
    if is_nfs3(path) and safe.isdisjoint(options):
        return (
            "this NFS 3 mount can hide the files that other machines create, which would lose "
            "data; mount it with NFS 4, or with lookupcache=positive"
        )
    return ""


def require_directory_sync(path: Path) -> None:
    """Refuse a place where a new file could lose its name. Raises: InvalidRequest."""
    if file_system_of(path) == _SSHFS:
        raise InvalidRequest(
            f"{path} cannot be written: sshfs cannot sync a directory, so a power failure could "
            "lose new files; use a local disk or NFS"
        )


def _mount_of(path: Path) -> tuple[str, list[str]]:
    """Return the type and the options of the file system that holds ``path``."""
    real = os.path.realpath(path)
    best, kind, options = "", UNKNOWN, ""
    try:
        lines = os.fsdecode(_MOUNTS.read_bytes()).split("\n")
    except OSError:
        return kind, []
    for line in filter(None, lines):
        fields, _, rest = line.partition(" - ")
        # Linux writes a space, a tab, a line feed and a backslash in octal, and all else as it is.
        mount = re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), fields.split(" ")[4])
        inside = real == mount or real.startswith(mount.rstrip("/") + "/")
        if inside and len(mount) >= len(best):
            best, kind, options = mount, rest.split(" ")[0], rest.split(" ")[-1]
    return kind, options.split(",")
