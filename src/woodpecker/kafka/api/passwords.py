"""Handles DescribeUserScramCredentials and AlterUserScramCredentials.

They deal only with passwords. Keys are left out, so that a tool which deletes the credentials that
it does not know leaves them alone.
"""

from collections import Counter
from collections.abc import Sequence

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.api.access_changes import change_rules, wait_until_known
from woodpecker.kafka.api.login import about_users, check, note
from woodpecker.kafka.connection.connection import Last
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire import passwords_api as wire
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.access.permissions import Action

MECHANISMS = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}
_CODES = {name: code for code, name in MECHANISMS.items()}
IS_OPEN = "this service has no logins yet, and its first user would lock out all other clients"

Change = wire.PasswordDeletion | wire.PasswordUpsertion


async def describe(
    context: RequestContext, request: wire.DescribePasswordsRequest
) -> wire.DescribePasswordsResponse:
    """Return the mechanisms and iteration counts of the named users, or of all with a password."""
    try:
        check(context, Action.DESCRIBE_CLUSTER)
    except KafkaRefusal as refused:
        return wire.DescribePasswordsResponse(
            error_code=refused.reason, error_message=refused.message
        )
    rules = context.authorizer.rules or Rules()
    known = {user.name: user.passwords for user in rules.users.values() if user.passwords}
    results = []
    for name, count in Counter([user.name for user in request.users or ()] or list(known)).items():
        result = wire.DescribedUser(user=name)
        if count > 1:
            result.error_code = Error.DUPLICATE_RESOURCE
            result.error_message = "the request names this user twice"
        elif name not in known:
            result.error_code = Error.RESOURCE_NOT_FOUND
            result.error_message = "this user has no password"
        else:
            result.credential_infos = [
                wire.CredentialInfo(
                    mechanism=_CODES[password.mechanism], iterations=password.iterations
                )
                for password in known[name]
            ]
        results.append(result)
    return wire.DescribePasswordsResponse(results=results)


async def alter(context: RequestContext, request: wire.AlterPasswordsRequest) -> object:
    """Set and delete passwords in one write. Each user gets all of their changes or none."""
    session = context.session
    # A user who replaces their own password must get the response before they are disconnected.
    session.is_changing_passwords = True
    try:
        response = await _alter(context, request)
    finally:
        session.is_changing_passwords = False
    if session.principal is not None and not context.authorizer.is_current(session.principal):
        return Last(response)
    if any(not result.error_code for result in response.results):
        await wait_until_known(context)
    return response


async def _alter(
    context: RequestContext, request: wire.AlterPasswordsRequest
) -> wire.AlterPasswordsResponse:
    changes: dict[str, list[Change]] = {}
    asked: list[Change] = [*request.deletions, *request.upsertions]
    for change in asked:
        changes.setdefault(change.name, []).append(change)
    refusals: dict[str, KafkaRefusal] = {}
    first: Rules | None = None

    def decide(rules: Rules) -> Rules:
        nonlocal first
        # A retry may find its own deletions done, so it validates against what it saw first.
        first = first or rules
        refusals.clear()
        for name, own in changes.items():
            try:
                _validate(first, own)
                rules = _changed(rules, own)
            except KafkaRefusal as refused:
                refusals[name] = refused
        return rules

    try:
        if context.authorizer.is_open:
            raise KafkaRefusal(Error.SECURITY_DISABLED, f"{IS_OPEN}: {about_users(context)}")
        check(context, Action.CHANGE_ACCESS)
        await change_rules(context, decide)
    except KafkaRefusal as refused:
        return wire.AlterPasswordsResponse(results=[_result(name, refused) for name in changes])
    for change in asked:
        if change.name not in refusals:
            verb = "remove" if isinstance(change, wire.PasswordDeletion) else "set"
            note(context, f"{verb} the {MECHANISMS[change.mechanism]} password of", change.name)
    results = [_result(name, refusals.get(name)) for name in changes]
    return wire.AlterPasswordsResponse(results=results)


def _validate(rules: Rules, changes: Sequence[Change]) -> None:
    """Raise KafkaRefusal unless these changes of one user fit together and fit the user."""
    if len({change.mechanism for change in changes}) < len(changes):
        raise KafkaRefusal(Error.DUPLICATE_RESOURCE, "the request changes one password twice")
    for change in changes:
        mechanism, user = MECHANISMS.get(change.mechanism), rules.users.get(change.name)
        if mechanism is None:
            text = f"there is no SCRAM mechanism {change.mechanism}"
            raise KafkaRefusal(Error.UNSUPPORTED_SASL_MECHANISM, text)
        if isinstance(change, wire.PasswordDeletion) and not (user and user.password(mechanism)):
            raise KafkaRefusal(Error.RESOURCE_NOT_FOUND, f"this user has no {mechanism} password")


def _changed(rules: Rules, changes: Sequence[Change]) -> Rules:
    for change in changes:
        mechanism = MECHANISMS[change.mechanism]
        if isinstance(change, wire.PasswordDeletion):
            rules = users.without_passwords(rules, change.name, [mechanism])
            continue
        try:
            password = users.make_password(
                mechanism, bytes(change.salt), bytes(change.salted_password), change.iterations
            )
            rules = users.with_password(rules, change.name, password)
        except InvalidRequest as error:
            raise KafkaRefusal(Error.UNACCEPTABLE_CREDENTIAL, str(error)) from error
    return rules


def _result(name: str, refused: KafkaRefusal | None) -> wire.AlteredUser:
    if refused is None:
        return wire.AlteredUser(user=name)
    return wire.AlteredUser(user=name, error_code=refused.reason, error_message=refused.message)
