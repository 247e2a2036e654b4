"""Debian 12 has a NATS that cannot sync each message: it is left out, and the other peers are measured."""

import pytest

from woodpecker.bench.peers import nats
from woodpecker.bench.peers.base import NotHere, PeerFolders

pytestmark = pytest.mark.integration


async def test_it_is_named_with_the_version_to_get(tmp_path, monkeypatch):
    server = tmp_path / "nats-server"
    server.write_text("#!/bin/sh\necho 'nats-server: v2.9.10'\n")
    server.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(NotHere, match=r"v2\.9\.10 .* 2\.10 or newer"):
        async with nats.running(PeerFolders(directory=tmp_path, cache=tmp_path)):
            pass
