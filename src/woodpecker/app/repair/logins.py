"""Keeps a repaired service closed to clients without a login, unless it is known to have been open."""

from __future__ import annotations

from woodpecker.client.environment import Environment
from woodpecker.core.recovery_holds import RecoveryHold
from woodpecker.streaming.core.access.grants import LoginHold
from woodpecker.streaming.core.backup.notes import safe_rules
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.streaming.metadata.notes import notes_of
from woodpecker.streaming.metadata.store import StreamRecords

HOLDS = {
    LoginHold.USERS_LOST: RecoveryHold(
        kind="logins",
        text="The service demands logins as it did before, but its users were lost with the "
        "metadata. Add them again or, if clients only used the cluster's secret, hand out the one "
        "that `woodpecker cluster secret --demand` prints.",
        command="woodpecker user add NAME",
    ),
    LoginHold.UNKNOWN: RecoveryHold(
        kind="logins",
        text="The service demands logins, because nothing shows whether it did before. If it had "
        "users, add them again with `woodpecker user add NAME`. Open it only if it had none.",
        command="woodpecker cluster open",
    ),
}
CHANGES = {
    LoginHold.USERS_LOST: "the service demands logins again, but has no users",
    LoginHold.UNKNOWN: "the service demands logins, because nothing shows that it was open",
}


def _access(env: Environment) -> AccessRecords:
    notes = notes_of(env) if env.has_rights else None
    return AccessRecords(StreamRecords(env.catalog.store, env.runtime), env.runtime, notes)


async def plan_logins(env: Environment, *, is_old: bool) -> list[str]:
    """Describe what ``secure_logins`` would change."""
    # The rules are read last, so that a first user who is just being added is no finding.
    known, _ = await notes_of(env).logins()
    before = await _access(env).load()
    after = safe_rules(before, known, is_old=is_old)
    return [CHANGES[after.hold]] if after.hold and after != before else []


async def secure_logins(env: Environment) -> None:
    """Demand logins where that is necessary [C601]. The service must have been stopped."""
    await _access(env).make_safe()


async def login_holds(env: Environment) -> list[RecoveryHold]:
    """Return the hold on clients without a login, if there is one."""
    hold = (await _access(env).load()).hold
    return [HOLDS[hold]] if hold else []
