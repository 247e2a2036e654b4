"""The metrics page of `woodpecker up`, with two workers and with the named metrics turned off."""

import time
from contextlib import closing

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.combinations.day.clients.base import TIMEOUT_S, Login
from tests.combinations.day.clients.kafka import KafkaClient
from tests.combinations.day.services import Standalone, TwoWorkers
from tests.combinations.day.stores import Location

import woodpecker as wp
from woodpecker.base.host.direct_http import open_directly


def samples(service, name):
    with open_directly(f"http://{service.servers[0].http}/metrics", timeout_s=TIMEOUT_S) as page:
        families = text_string_to_metric_families(page.read().decode())
    return [one for family in families for one in family.samples if one.name.startswith(name)]


def until_sum_is(service, name, wanted):
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        found = samples(service, name)
        if sum(one.value for one in found) == wanted:
            return found
        assert time.monotonic() < deadline, found
        time.sleep(0.1)


def start(service):
    service.servers[0]._env["WOODPECKER_TEST_SETTINGS"] = "metrics_interval_ms=100"
    service.start()
    with wp.blocking.streaming.connect(service.servers[0].channels) as client:
        client.create_channel("orders", partitions=4)
    kafka = KafkaClient(service, Login())
    kafka.produce("orders", [(str(number), "order") for number in range(40)])
    return kafka


@pytest.mark.slow
def test_one_worker_reports_a_group_and_each_its_own_partitions(tmp_path):
    with closing(TwoWorkers(tmp_path, Location(str(tmp_path / "store")), ())) as service:
        start(service).read_in_group("orders", "billing", 15, "consumer")
        (lag,) = until_sum_is(service, "woodpecker_kafka_group_lag_messages", 25)
        assert (lag.labels["group"], lag.labels["topic"]) == ("billing", "orders")
        written = until_sum_is(service, "woodpecker_topic_messages_total", 40)
        assert {one.labels["worker"] for one in written if one.value} == {"1", "2"}
        service.stop()


def test_a_limit_of_zero_shows_no_names(tmp_path):
    location = Location(str(tmp_path / "store"))
    with closing(Standalone(tmp_path, location, ("--metrics-limit", "0"))) as service:
        start(service)
        found = samples(service, "woodpecker_")
        assert not [one for one in found if "topic" in one.name or "orders" in one.labels.values()]
        (free,) = (one for one in found if one.name == "woodpecker_disk_free_bytes")
        assert free.labels == {"use": "store"}
