"""A log without a leader goes to the lightest node."""

from woodpecker.streaming.core.cluster.balance import PchannelLoad, lightest, total


def loads(**nodes: list[float]) -> dict[str, dict[str, PchannelLoad]]:
    return {
        node: {f"{node}.{i}": PchannelLoad(bytes_s=x, memory_bytes=1) for i, x in enumerate(xs)}
        for node, xs in nodes.items()
    }


def test_the_lightest_fit_node_and_ties_by_id() -> None:
    totals = {node: total(held) for node, held in loads(b=[1.0], a=[1.0], c=[5.0, 5.0]).items()}
    assert lightest(totals, ["c", "b", "a"]) == "a"
    assert lightest(totals, ["c", "b"]) == "b"
    assert lightest(totals, []) is None
    assert lightest(totals, ["a", "new"]) == "new"


def test_next_to_nothing_is_no_load() -> None:
    """A hundred bytes of memory made one of two idle nodes the lighter one, whatever it had."""
    some, more = (
        PchannelLoad(memory_bytes=64, count=10),
        PchannelLoad(memory_bytes=582, bytes_s=20.0, count=6),
    )
    assert lightest({"a": some, "b": more}, ["a", "b"]) == "b"
