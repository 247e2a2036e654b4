"""The settings and the metrics of workers."""

from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from woodpecker.base.host.machine import usable_cores
from woodpecker.config import SETTINGS
from woodpecker.errors import InvalidRequest
from woodpecker.kafka.server import parse_listener
from woodpecker.server.exposition import of_workers
from woodpecker.server.roles import streaming_settings
from woodpecker.server.roles.workers import decode_settings, encode_settings, worker_settings

GIB = 1 << 30


def settings(**given):
    values = {name.replace("streaming.", ""): one.default for name, one in SETTINGS.items()}
    values |= {"store": "/tmp/store", "node": "m", **given}
    return streaming_settings.make_settings(values, {}, coordinator=True, node=True)


def test_a_worker_has_the_next_ports_and_no_coordinator():
    first = settings(
        listen="[::]:7300",
        advertise="m.example:17300",
        direct_port=7500,
        http="0.0.0.0:7400",
        zone="a",
        kafka="in@0.0.0.0:0,out@0.0.0.0:9092=kafka.example:19092",
    )
    third = worker_settings(replace(first, http_tls=True), 3)
    assert (third.roles.node, third.roles.zone, third.roles.coordinator) == (
        "m.worker-3",
        "a",
        False,
    )
    assert (third.listen, third.advertise) == ("[::]:7302", "m.example:17302")
    assert (third.direct_port, third.http, third.http_tls) == (7502, ("127.0.0.1", 0), False)
    listeners = ("in@0.0.0.0:0", "out@0.0.0.0:9094=kafka.example:19094")
    assert third.kafka.listeners == tuple(map(parse_listener, listeners))
    with pytest.raises(InvalidRequest, match="too high"):
        worker_settings(settings(listen="127.0.0.1:65535"), 2)


def test_settings_reach_a_worker_unchanged_and_in_one_line():
    first = settings(kafka="127.0.0.1:9092", linger_ms=50)
    first = replace(first, access=replace(first.access, secret=b"\xff\n", tls_ca=Path("/ca.pem")))
    line = encode_settings(first)
    assert b"\n" not in line
    assert decode_settings(line) == first


@pytest.mark.parametrize(
    ("cores", "memory_bytes", "pchannels", "workers"),
    [(4, 64 * GIB, None, 4), (64, 64 * GIB, None, 8), (8, GIB, None, 2), (8, GIB // 4, None, 1), (8, 64 * GIB, 3, 3)],
)  # fmt: skip
def test_auto_follows_cores_memory_and_logs(monkeypatch, cores, memory_bytes, pchannels, workers):
    monkeypatch.setattr(streaming_settings, "usable_cores", lambda: cores)
    monkeypatch.setattr(streaming_settings, "available_bytes", lambda: memory_bytes)
    assert settings(workers="auto", pchannels=pchannels).workers == workers


def test_more_workers_than_chosen_logs_are_refused():
    with pytest.raises(InvalidRequest, match="--workers 4 with --pchannels 2"):
        settings(workers=4, pchannels=2)


def test_the_cpu_limit_of_a_container_counts(tmp_path):
    cores, limit = usable_cores(tmp_path), tmp_path / "sys/fs/cgroup/cpu.max"
    limit.parent.mkdir(parents=True)
    for text, expected in (("max 100000", cores), ("150000 100000", 1), ("50000 100000", 1)):
        limit.write_text(text + "\n")
        assert usable_cores(tmp_path) == expected


def test_the_metrics_of_workers_are_one_page_even_if_one_does_not_respond():
    page = (
        b'# HELP a gauge\n# TYPE a gauge\na 1.0\n# HELP b gauge\n# TYPE b gauge\nb{log="p"} 2.0\n'
    )
    families = text_string_to_metric_families(of_workers([page, None, page]).decode())
    assert {family.name: [one.labels for one in family.samples] for family in families} == {
        "a": [{"worker": "1"}, {"worker": "3"}],
        "b": [{"worker": "1", "log": "p"}, {"worker": "3", "log": "p"}],
    }
