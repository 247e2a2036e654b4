"""Lists the holds that repairs have left on a store."""

from collections.abc import Awaitable, Callable

from woodpecker.base.runtime.waves import together
from woodpecker.log.environment import Environment
from woodpecker.log.rules.recovery_holds import RecoveryHold
from woodpecker.tools.repair.log_holds import holds_on_logs
from woodpecker.tools.repair.logins import login_holds

# An open console calls these twice a minute, so each must be cheap while nothing is on hold.
FINDERS: tuple[Callable[[Environment], Awaitable[list[RecoveryHold]]], ...] = (
    holds_on_logs,
    login_holds,
)


async def find_holds(env: Environment) -> list[RecoveryHold]:
    """Return the holds that are in force, and write nothing. Raises: Unavailable, Corrupt."""
    holds = [hold for found in await together(lambda find: find(env), FINDERS) for hold in found]
    # Those that keep clients out come first.
    return sorted(holds, key=lambda hold: hold.kind == "retention")
