"""NFS 3 lists a new file although the directory's timestamp has not moved."""

import os

import pytest
from tests.faults.nfs.network import LONG_CACHES, Share, shell

from woodpecker.log.storage.local_mount import Mount

pytestmark = pytest.mark.slow


def readdirs_for(machine, list_names):
    before = machine.operations()
    machine.call(list_names, "/mnt/nfs/cursors")
    sent = machine.operations() - before
    return sent["READDIR"] + sent["READDIRPLUS"]


def list_as_store(path):
    mount = Mount(path)
    return mount.checked(lambda: len(mount.entries(path)), writes=False)()


def test_every_listing_comes_from_the_server():
    machine = Share().machine("lookupcache=positive", LONG_CACHES, version="3")
    shell("mkdir /export/cursors; touch /export/cursors/mailer")
    assert readdirs_for(machine, os.listdir) > 0
    assert readdirs_for(machine, os.listdir) == 0
    assert all(readdirs_for(machine, list_as_store) for _ in range(20))
