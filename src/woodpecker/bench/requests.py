"""What a run asks of an object store, and what that costs: buckets are billed by the request."""

from collections import Counter as Tally
from collections.abc import Mapping, Sequence
from dataclasses import replace

from woodpecker.bench.report import Row
from woodpecker.log.rules.costs import RequestPrices
from woodpecker.log.storage.cloud_stream import PART_BYTES
from woodpecker.observability.base import Silent
from woodpecker.observability.names import Counter

GIB = 1 << 30
_PUTS = ("create", "replace", "write_stream")
_GETS = ("get", "head")


class Requests(Silent):
    """An observer that counts requests to object stores."""

    def __init__(self) -> None:
        self._by_op: Tally[str] = Tally()
        self._last_op = ""

    def count(self, name: Counter, n: int = 1, **labels: str) -> None:
        """Only requests to stores are of interest."""
        if name is Counter.STORE_REQUESTS:
            self._last_op = labels["op"]
            self._by_op[self._last_op] += n
        elif (
            self._last_op == "write_stream" and name is Counter.STORE_SENT_BYTES and n > PART_BYTES
        ):
            # told right behind its request: begun (counted above), sent in parts, completed
            self._by_op["write_stream"] += -(-n // PART_BYTES) + 1

    def clear(self) -> None:
        """Count from zero."""
        self._by_op.clear()

    def per_gib(self, volume_bytes: int) -> dict[str, float]:
        """Requests for each GiB of payload."""
        amount = volume_bytes / GIB
        if not amount:
            return {}
        return {
            "puts_per_gib": sum(self._by_op[op] for op in _PUTS) / amount,
            "gets_per_gib": sum(self._by_op[op] for op in _GETS) / amount,
            "lists_per_gib": self._by_op["list"] / amount,
        }


def priced(rows: Sequence[Row], prices: RequestPrices) -> list[Row]:
    """The rows; those that count requests say what these cost, too."""
    return [replace(row, figures={**row.figures, **_dollars(row.figures, prices)}) for row in rows]


def _dollars(figures: Mapping[str, float], prices: RequestPrices) -> dict[str, float]:
    if "puts_per_gib" not in figures:
        return {}
    millionths = (
        figures["puts_per_gib"] * prices.puts
        + figures["gets_per_gib"] * prices.gets
        + figures["lists_per_gib"] * prices.lists
    )
    return {"usd_per_gib": millionths / 1e6}
