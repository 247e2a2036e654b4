"""Names that released versions exported from the ports keep working."""

from __future__ import annotations

from woodpecker.kafka.ports import KafkaRefusal, Reason
from woodpecker.kafka.wire.errors import Error


def test_the_former_reasons_are_kafkas_error_codes():
    refused = KafkaRefusal(Reason.GONE, "there is no topic t")
    assert refused.reason is Reason.GONE is Error.UNKNOWN_TOPIC_OR_PARTITION
