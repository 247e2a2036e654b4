"""The start of a day without a server, for CI. The table's whole days are in the release suite."""

import pytest
from tests.combinations.day.scenario import WAVE, create, start
from tests.combinations.day.table import CHOICES, name_of
from tests.combinations.day.topics import TOPIC

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]

CASE = {choice: next(iter(values)) for choice, values in CHOICES.items()} | {
    "service": "shared",
    "topic": "compacted_partitions",
    "state": "replicas",
    "calls": "delayed",
    "newest": "asked",
}


@pytest.mark.parametrize("case", [CASE], ids=name_of)
def test_features_continue_when_the_host_leaves_and_when_it_is_killed(day):
    start(day)
    create(day)
    day.produce(TOPIC)
    day.read(WAVE // 3)
    day.service.check(day)
    for feature in day.features:
        feature.disturb(day)
    day.service.disturb(day)
    day.produce(TOPIC)
    day.read(WAVE)
    for feature in day.features:
        feature.check(day)
    day.check_messages_and_lags()
    day.service.stop()
