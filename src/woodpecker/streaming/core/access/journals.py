"""Decides whether a journal that was given no secret demands the one in the store."""

from woodpecker.streaming.core.features import GUARDED_JOURNALS


def demands_secret(
    *, is_exposed: bool, needs_logins: bool, allows_anonymous: bool, level: int
) -> bool:
    """[C1001] A journal gives access to all logs and to the store, so it is as closed as the service.

    Args:
        is_exposed: other machines can connect to it, and need no certificate.
        needs_logins: the service refuses anonymous clients.
        allows_anonymous: the operator has asked for an open service.
        level: the store's feature level.
    """
    if not allows_anonymous:
        return is_exposed or needs_logins
    # The members and programs of the release before cannot present the secret in the store.
    return needs_logins and level >= GUARDED_JOURNALS
