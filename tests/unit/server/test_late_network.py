"""DNS may answer late after a boot, and a pod keeps its name but gets a new address."""

import socket

import pytest

from woodpecker.errors import Unavailable
from woodpecker.log.metadata import etcd_channels
from woodpecker.server.roles.member import advertised_host
from woodpecker.streaming.transport.grpc_settings import DEFAULTS


def test_a_bucket_whose_name_does_not_resolve_yet_is_no_wrong_setting(monkeypatch):
    def unresolved(*_):
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(socket.socket, "connect", unresolved)
    with pytest.raises(Unavailable, match="try again when the network is up"):
        advertised_host("auto", "s3://bucket/wal?endpoint=http://127.0.0.1:9")


@pytest.mark.parametrize("options", [DEFAULTS.client_options(), etcd_channels.OPTIONS])
def test_grpc_resolves_a_name_again_as_often_as_it_reconnects(options):
    values = dict(options)
    reconnect_ms = values["grpc.max_reconnect_backoff_ms"]
    assert values["grpc.dns_min_time_between_resolutions_ms"] <= reconnect_ms
