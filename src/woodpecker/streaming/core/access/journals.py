"""Decides whether a journal that was given no secret demands the one in the store."""


def demands_secret(*, is_exposed: bool, needs_logins: bool, allows_anonymous: bool) -> bool:
    """[C1001] A journal gives access to all logs and to the store, so it is as closed as the service.

    Args:
        is_exposed: other machines can connect to it, and need no certificate.
        needs_logins: the service refuses anonymous clients.
        allows_anonymous: the operator has asked for an open service.
    """
    return needs_logins or (is_exposed and not allows_anonymous)
