"""Tells whether the endpoints of etcd belong to one cluster.

[C584] Each endpoint is asked for its revision in two rounds. Reads are linearizable, so within one
cluster no answer of the second round is below one of the first. An endpoint is skipped unless it
agrees with most of those that answer. A higher revision proves nothing, as a restore can raise it.
"""

from collections.abc import Mapping

Revisions = tuple[int, int]


def agree(first: Revisions, other: Revisions) -> bool:
    """Whether these answers of two endpoints can have come from one cluster."""
    return first[0] <= other[1] and other[0] <= first[1]


def outvoted(answers: Mapping[str, Revisions]) -> set[str]:
    """Return the endpoints to skip. Without a majority, those are all."""
    return {
        endpoint
        for endpoint, own in answers.items()
        if 2 * sum(agree(own, other) for other in answers.values()) <= len(answers)
    }
