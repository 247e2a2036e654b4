"""Which settings expose a service to other machines, and which names its pages hide."""

import re

import pytest

from woodpecker.cli.cluster.stream_serve import settings_of
from woodpecker.config import load
from woodpecker.log.journal.metrics import LOGS
from woodpecker.observability.names import Counter, Gauge, Histogram
from woodpecker.server.named_metrics import GAUGES
from woodpecker.server.page_names import metrics_without_names, status_without_names
from woodpecker.streaming.frames import PchannelStatus

FAR = {"streaming.listen": "198.18.0.1:7300"}
TLS = {"tls_ca": __file__, "tls_cert": __file__, "tls_key": __file__}


@pytest.mark.parametrize(
    ("flags", "alone", "as_member"),
    [
        ({}, False, False),
        ({"streaming.http": "0.0.0.0:7400"}, False, False),
        (FAR, True, True),
        ({"streaming.kafka": "127.0.0.1:9092,far@[::]:9093"}, True, True),
        # Only a member's Kafka port follows its address.
        (FAR | TLS, False, True),
        (FAR | TLS | {"streaming.kafka": "off"}, False, False),
        (FAR | TLS | {"streaming.kafka_client_certificates": "on"}, False, False),
        (
            FAR | TLS | {"streaming.kafka": "off", "streaming.client_certificates": "off"},
            True,
            True,
        ),
    ],
)
def test_a_port_beyond_loopback_without_client_certificates_is_exposed(
    flags, alone, as_member, tmp_path
):
    config = load({"streaming.node": "a", **flags}, {"HOME": str(tmp_path)}, tmp_path)
    found = [settings_of(config, coordinator=True, node=True, alone=one) for one in (True, False)]
    assert [one.is_exposed for one in found] == [alone, as_member]


def test_pseudonyms_keep_series_apart_and_leave_other_labels_alone():
    page = rb"""# HELP lag messages by topic="x"
lag{worker="1",group="a\",kind=\"secret",topic="orders"} 5.0
size{topic="orders"} 1.0
size{topic="(others)"} 2.0
info{group="disks",node="a"} 1.0
"""
    hidden = metrics_without_names(page, b"key")
    group, topic, again = re.findall(rb"\(hidden-\w+\)", hidden)
    assert group != topic == again
    assert hidden == page.replace(b"orders", topic).replace(rb"a\",kind=\"secret", group)
    assert topic not in metrics_without_names(page, b"another key")


def test_every_label_is_hidden_or_listed_as_naming_nothing_of_a_user():
    harmless = {
        "job", "kind", "mode", "op", "outcome", "partition", "pchannel", "persisted", "proof", "rank",
        "reason", "result", "standing", "state",
    }  # fmt: skip
    families = [one.labels for one in (*Counter, *Gauge, *Histogram, *LOGS)]
    for labels in families + [labels for _, labels in GAUGES.values()]:
        sample = "a{" + ",".join(f'{label}="orders"' for label in labels) + "} 1.0"
        shown = re.findall(
            r'(\w+)="orders"', metrics_without_names(sample.encode(), b"key").decode()
        )
        assert set(shown) <= harmless, labels


def test_a_status_shows_only_the_texts_of_known_fields():
    log = PchannelStatus(pchannel="p0", term=1, state="serving", slowed_channels=("orders",))
    status = status_without_names({"node": "a", "pchannels": [log], "new": "orders"}, b"key")
    assert "orders" not in str(status)
    assert (status["node"], status["pchannels"][0]["state"]) == ("a", "serving")
