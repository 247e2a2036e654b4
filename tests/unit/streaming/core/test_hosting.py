"""Who runs a shared ``Standalone`` service, and with which options."""

from itertools import product

import pytest

from woodpecker.streaming.core.cluster.hosting import (
    Step,
    Terms,
    disagreement,
    inherited,
    next_step,
)


def test_only_the_lock_makes_a_host_and_only_a_newcomer_gives_up():
    names = ("has_lock", "is_greeted", "is_late", "has_entered")
    for values in product((False, True), repeat=len(names)):
        has_lock, is_greeted, is_late, has_entered = values
        step = next_step(**dict(zip(names, values, strict=True)))
        assert (step is Step.HOST) == has_lock
        assert (step is Step.JOIN) == (is_greeted and not has_lock)
        assert (step is Step.GIVE_UP) == (is_late and not (has_lock or is_greeted or has_entered))


@pytest.mark.parametrize(
    ("own", "running", "named"),
    [
        (Terms(), Terms(mode="file", kafka_port=9092), ""),
        (Terms(mode="file", kafka_port=0), Terms(mode="file", kafka_port=9092), ""),
        (Terms(kafka_port=9092), Terms(kafka_port=9092), ""),
        (Terms(kafka_port=9093), Terms(kafka_port=9092), "kafka_port"),
        (Terms(kafka_port=0), Terms(), "kafka_port"),
        (Terms(mode="object"), Terms(), "mode"),
        (Terms(mode="object"), Terms(mode="file"), "mode"),
    ],
)
def test_an_option_that_the_host_lacks_is_named(own, running, named):
    assert disagreement(own, running).partition("=")[0] == named


@pytest.mark.parametrize(
    ("own", "before", "port"),
    [(None, 7, 7), (0, 7, 7), (8, 7, 8), (0, None, 0), (None, None, None)],
)
def test_a_successor_keeps_what_it_has_left_open(own, before, port):
    found = inherited(Terms(pid=2, kafka_port=own), Terms(pid=1, mode="file", kafka_port=before))
    assert found == Terms(pid=2, mode="file", kafka_port=port)
