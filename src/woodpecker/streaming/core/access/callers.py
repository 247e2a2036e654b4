"""How a member names a caller to another member, who trusts it. Pure."""

from base64 import urlsafe_b64decode, urlsafe_b64encode

from woodpecker.streaming.core.access.grants import ANYBODY, Who
from woodpecker.streaming.core.access.names import GROUP_MARK, issuer_prefix


def caller_text(who: Who) -> str:
    """Return the user's name, or with groups a text that cannot be the name of any user.

    It has no more characters than the token that named the groups, so it fits into a header.
    """
    if not who.groups:
        return who.user
    prefix = issuer_prefix(who.user)
    lines = [who.user, *sorted(group.removeprefix(prefix) for group in who.groups)]
    return GROUP_MARK + urlsafe_b64encode("\n".join(lines).encode()).decode()


def caller_of(text: str) -> Who:
    """Reverse ``caller_text``. A malformed text names nobody."""
    if not text.startswith(GROUP_MARK):
        return Who(user=text)
    try:
        user, *groups = urlsafe_b64decode(text[1:]).decode().split("\n")
    except ValueError:
        return ANYBODY
    prefix = issuer_prefix(user)
    return Who(user=user, groups=frozenset(prefix + group for group in groups))
