"""Keeps a repair from admitting strangers, or anybody whose access has been taken away."""

from collections.abc import Iterator
from dataclasses import replace

from woodpecker.log.environment import Environment
from woodpecker.log.rules.recovery_holds import RecoveryHold
from woodpecker.streaming.core.access.grants import LoginHold, Rules
from woodpecker.streaming.core.backup.logins import admitted_by
from woodpecker.streaming.core.backup.notes import safe_rules, within
from woodpecker.streaming.metadata.access import KNOWN_MS, AccessRecords
from woodpecker.streaming.metadata.notes import notes_of
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.tools.repair.report import Findings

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
UNCONFIRMED = (
    "the service stays stopped, because the bucket has no note of which users, keys, grants and "
    "ACLs are still valid. Check `woodpecker user list` and `woodpecker acl list`, take away again "
    "what you had taken away, and repeat the repair with --confirm-users"
)


def _access(env: Environment) -> AccessRecords:
    notes = notes_of(env) if env.has_rights else None
    return AccessRecords(StreamRecords(env.catalog.store, env.runtime), env.runtime, notes)


async def plan_logins(env: Environment, *, is_old: bool) -> list[str]:
    """Describe what ``secure_logins`` would change."""
    # The rules are read last, so that a first user who is just being added is no finding.
    known, _ = await notes_of(env).logins()
    before = await _access(env).load()
    after = safe_rules(before, known, is_old=is_old)
    changes = [CHANGES[after.hold]] if after.hold and after != before else []
    if is_old and (noted := await notes_of(env).access()) is not None:
        changes += _withdrawals(before, within(before, noted))
    return changes


def _withdrawals(before: Rules, after: Rules) -> Iterator[str]:
    for name, user in before.users.items():
        if name not in after.users:
            yield f"user {name} is removed again"
        elif after.users[name] != user:
            yield f"user {name} loses the credentials and grants that have been removed since"
    for name, grants in before.groups.items():
        if after.groups.get(name) != grants:
            yield f"Group:{name} loses the grants that have been revoked since"
    for acl in sorted(set(before.acls) ^ set(after.acls)):
        yield f"an ACL is {'added' if acl.is_deny else 'removed'} again: {acl}"
    if before.secrets and not after.secrets:
        yield "the cluster's secret is renewed, because the stored one may have been replaced"


async def check_users(env: Environment) -> Findings:
    """Report a problem if old metadata may have access that nothing confirms [C1013]."""
    # A repair makes a secret for a service that has lost its own, so a secret alone proves nothing.
    is_known = not admitted_by(replace(await _access(env).load(), secrets=()))
    return Findings(problems=[] if is_known or await notes_of(env).access() else [UNCONFIRMED])


async def secure_logins(env: Environment) -> None:
    """Demand logins [C601] and take access away [C1013]. The service must have been stopped."""
    access = _access(env)
    await access.make_safe()
    if (noted := await notes_of(env).access()) is not None and await access.withdraw(noted):
        # Running members must know that before they resume.
        await env.runtime.sleep_ms(KNOWN_MS)


async def login_holds(env: Environment) -> list[RecoveryHold]:
    """Return the hold on clients without a login, if there is one."""
    hold = (await _access(env).load()).hold
    return [HOLDS[hold]] if hold else []
