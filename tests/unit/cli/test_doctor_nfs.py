"""``doctor`` says when an NFS client would hide files that another machine has just made."""

import pytest

from woodpecker.base.host import filesystems
from woodpecker.cli.cluster.probes import Findings, probe_directory


@pytest.mark.parametrize(
    ("kind", "options", "is_named"),
    [
        ("nfs4", "rw,vers=4.2,hard", False),
        ("nfs", "rw,vers=3", True),
        ("nfs4", "rw,vers=4.2,lookupcache=pos", False),
        ("nfs4", "rw,lookupcache=none", False),
        ("nfs", "rw,vers=3,noac", True),
        ("nfs", "rw,vers=3,lookupcache=pos", False),
        ("ext4", "rw", False),
    ],
)
def test_the_lookup_cache_is_named(tmp_path, monkeypatch, kind, options, is_named):
    mounts = tmp_path / "mountinfo"
    mounts.write_text(f"40 1 0:50 / {tmp_path} rw,relatime shared:1 - {kind} a:/b {options}\n")
    monkeypatch.setattr(filesystems, "_MOUNTS", mounts)
    found = Findings()
    probe_directory(tmp_path, found)
    assert any("lookupcache=positive" in check.detail for check in found.checks) == is_named
    assert found.is_usable != is_named
