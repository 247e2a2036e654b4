"""The options of ``channel create`` and ``channel alter`` for compaction and retention by size."""

from dataclasses import asdict, astuple
from typing import TYPE_CHECKING, Annotated

import typer

from woodpecker.cli.common.times import amount
from woodpecker.errors import InvalidRequest

if TYPE_CHECKING:
    from woodpecker.streaming.client.policy import Compaction

_MOST = (1 << 63) - 1
_milliseconds = amount("_ms", 0, _MOST)

Compact = Annotated[
    bool | None,
    typer.Option("--compact/--no-compact", help="Keep only the newest message of each key."),
]
RetentionBytes = Annotated[
    int | None,
    typer.Option(
        parser=amount("_bytes", 0, _MOST),
        metavar="N|10GB",
        help="Remove the oldest messages of a partition that exceeds this size. 0 means no limit.",
    ),
]
MinLag = Annotated[
    int | None,
    typer.Option(
        parser=_milliseconds,
        metavar="N|1h",
        help="With --compact, do not compact messages that are newer than this.",
    ),
]
MaxLag = Annotated[
    int | None,
    typer.Option(
        parser=_milliseconds,
        metavar="N|1h",
        help="With --compact, the longest time that a message waits for compaction. 0 means "
        "no limit.",
    ),
]
DirtyRatio = Annotated[
    float | None,
    typer.Option(
        parser=amount("ratio", 0, 1, whole=False),
        metavar="0..1",
        help="With --compact, start when this fraction of the bytes is not compacted yet. "
        "[default: 0.5]",
    ),
]
DeleteRetention = Annotated[
    int | None,
    typer.Option(
        parser=_milliseconds,
        metavar="N|1h",
        help="With --compact, how long tombstones are kept. [default: 1d]",
    ),
]


def compaction_from(
    compact: bool | None,
    lags_ms: tuple[int | None, int | None],
    ratio: float | None,
    delete_retention_ms: int | None,
) -> Compaction | bool | None:
    """Return the client's option ``compact``. Raises: InvalidRequest: a setting lacks --compact."""
    from woodpecker.streaming.client.policy import Compaction

    given = Compaction(
        min_lag_ms=lags_ms[0],
        max_lag_ms=lags_ms[1],
        min_dirty_ratio=ratio,
        delete_retention_ms=delete_retention_ms,
    )
    if not compact and given != Compaction():
        raise InvalidRequest(
            "--min-compaction-lag-ms, --max-compaction-lag-ms, --min-cleanable-dirty-ratio and "
            "--delete-retention-ms are settings of compaction: give --compact with them"
        )
    return given if compact else compact


def is_met(wanted: Compaction | bool | None, found: Compaction | None) -> bool:
    """Whether a channel that already existed has the compaction that the options ask for."""
    if wanted is None or isinstance(wanted, bool):
        return wanted in (None, found is not None)
    return found is not None and all(
        wish in (None, other) for wish, other in zip(astuple(wanted), astuple(found), strict=True)
    )


def compaction_text(found: Compaction | None) -> str:
    """Describe a channel's compaction for people."""
    if found is None:
        return "off"
    values = asdict(found) | {"max_lag_ms": found.max_lag_ms or "no limit"}
    return "on, " + ", ".join(f"{name} {value}" for name, value in values.items())


def limit_text(limit: int | None) -> str:
    """Describe a retention limit. Only Kafka can set 0, which the options use for no limit."""
    if limit == 0:
        return "keep nothing (Kafka's retention.bytes=0)"
    return "no limit" if limit is None else str(limit)
