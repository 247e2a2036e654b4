"""The prices of requests to an object store, and the delays that keep a log within its budget.

Prices are dollars, by default the list prices of Amazon S3 (standard class, us-east-1, without
tax). A writer's budget is a sum for each month, spent evenly: one block per fixed interval. The
budget that an idle log leaves unused is saved for up to an hour, so a burst after a pause goes out
at once.
"""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Options

MONTH_S = 30 * 86_400
BILLED = ("s3://", "gs://", "az://", "oss://", "cos://")
SAVED_MS = 3_600_000.0  # the most unused budget that can be saved up
SAVED_BLOCKS = 2  # that a writer with a spacing saves up during a pause
LONGEST_WAIT_MS = (
    60_000  # an entry's longest wait under any budget; also the limit of ``linger_ms``
)


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestPrices:
    """Dollars for a million requests. Deletions are free in every large store."""

    puts: float = 5.0
    gets: float = 0.4
    lists: float = 5.0


def price_of(op: str) -> float:
    """Return the dollars that one request costs, by the ``op`` label of the store's metrics."""
    prices = RequestPrices()
    others = {"get": prices.gets, "head": prices.gets, "list": prices.lists, "delete": 0.0}
    return others.get(op, prices.puts) / 1e6


def is_billed(url: str) -> bool:
    """Whether each request to the store at ``url`` costs money."""
    return url.startswith(BILLED)


def budget(options: Options) -> int | None:
    """Return the monthly dollars for block PUTs, or None if unlimited or not in mode ``object``."""
    return options.max_cost_per_month if options.mode is Kind.OBJECT else None


def block_every_ms(max_cost_per_month: float) -> float:
    """Return the interval between blocks that a monthly budget allows at the default PUT price."""
    return MONTH_S * 1000 * RequestPrices().puts / 1e6 / max_cost_per_month


def paid_until(before_ms: float, now_ms: float, max_cost_per_month: float) -> float:
    """Return the time up to which the budget is used, after one more block is sent now.

    ``before_ms`` is the previous result.
    """
    return max(before_ms, now_ms - SAVED_MS) + block_every_ms(max_cost_per_month)


def spaced_until(before_ms: float, now_ms: float, spacing_ms: float) -> float:
    """Return when the next partial block may follow one that is sent now.

    ``before_ms`` is the previous result. After a pause a few blocks go out at once, so a lone entry
    is not delayed. Full blocks never wait and leave no debt, so no entry waits longer than
    ``spacing_ms``.
    """
    earned_ms = max(before_ms, now_ms - SAVED_BLOCKS * spacing_ms)
    return min(earned_ms, now_ms) + spacing_ms


def due_ms(options: Options, first_ms: float, paid_until_ms: float) -> float:
    """Return the deadline for cutting a partial block whose first entry arrived at ``first_ms``.

    Without a budget, the block waits for ``linger_ms``. With one, it waits only while the budget is
    used up, and never longer than ``linger_ms``, or ``LONGEST_WAIT_MS`` if that is 0. So an entry
    is never delayed more than requested, even if that costs more.
    """
    if budget(options) is None:
        return first_ms + options.linger_ms
    latest_ms = first_ms + (options.linger_ms or LONGEST_WAIT_MS)
    return min(latest_ms, max(first_ms, paid_until_ms))
