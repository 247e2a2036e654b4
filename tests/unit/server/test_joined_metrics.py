"""Metrics of a member and of its journal, whose process has a registry of its own, are one page."""

from prometheus_client import CollectorRegistry, Counter, Gauge, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from woodpecker.server.exposition import joined, tidy


def _page(**values: float) -> bytes:
    registry = CollectorRegistry()
    for name, value in values.items():
        Gauge(name, "a gauge", registry=registry).set(value)
    Counter("reads", "of both", ("kind",), registry=registry).labels("file").inc(len(values))
    return generate_latest(registry)


def test_each_family_is_there_once_and_no_sample_twice() -> None:
    page = joined(_page(a=1, both=2), _page(b=3, both=4)).decode()
    families = list(text_string_to_metric_families(page))
    names = [family.name for family in families]
    assert len(set(names)) == len(names)
    samples = {(s.name, *sorted(s.labels.items())): s.value for f in families for s in f.samples}
    assert samples["a",], samples["b",] == (1, 3)
    assert samples["both",] == 2
    assert samples["both", ("part", "journal")] == 4
    assert samples["reads_total", ("kind", "file"), ("part", "journal")] == 2


def test_a_family_that_two_registries_have_stands_once() -> None:
    page = tidy(_page(a=1, both=2) + _page(b=3, both=4)).decode()
    assert page.count("# HELP both ") == page.count("# TYPE both ") == 1
    samples = [s for f in text_string_to_metric_families(page) for s in f.samples]
    assert [s.value for s in samples if s.name == "both"] == [2]
    assert {s.name for s in samples} >= {"a", "b"}
