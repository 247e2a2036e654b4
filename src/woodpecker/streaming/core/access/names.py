"""The names of users and groups, and how those of different issuers are kept apart. Pure.

A *named* issuer, one of ``oauth_issuers``, has users and groups such as ``@pods/billing``. No other
name begins with ``@``, so no token can spell a name that belongs to another issuer [C330].
"""

import re
from hashlib import sha256

from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.ids import MAX_NAME_CHARS, check_name

# The SCRAM user whose password is a secret of the cluster. No real user can have this name.
# "_cluster:ann" has the permissions of user ann, which is how the console asks for its visitors.
CLUSTER_USER = "_cluster"
USER, GROUP = "User:", "Group:"  # Kafka's types of principals
ISSUER_MARK = "@"
# It tells a group from a user where one field holds either. A user can be called "Group:staff".
GROUP_MARK = "%"
LABEL = re.compile("[a-z][a-z0-9-]{0,31}")
_PREFIX = re.compile(f"{ISSUER_MARK}{LABEL.pattern}/")
_USER_NAME = re.compile(f"({_PREFIX.pattern}[!-~]|[A-Za-z0-9_-])([ -~]*[!-~])?")


def qualified(label: str, name: str) -> str:
    """Return what an issuer's user or group is called here, or "" if it cannot have that name.

    Args:
        label: the name that the operator gave the issuer, or "" for that of ``oauth_issuer``.
    """
    if label:
        return f"{ISSUER_MARK}{label}/{name}"
    return "" if name.startswith(ISSUER_MARK) else name


def issuer_prefix(name: str) -> str:
    """Return the ``@LABEL/`` with which a name begins, or ""."""
    found = _PREFIX.match(name)
    return found[0] if found else ""


def producer_prefix(user: str) -> str:
    """Return what keeps the names of a user's producers apart from those of all other users.

    Nobody checks the names of a named issuer against each other, so their colons are escaped.
    """
    if user.startswith(ISSUER_MARK):
        user = user.replace("%", "%25").replace(":", "%3A")
    return f"{user}:" if user else ""


def broadcast_prefix(user: str) -> str:
    """Do the same for the keys of broadcasts, which cannot have every character of a user's name."""
    try:
        return check_name(producer_prefix(user), "broadcast key")
    except InvalidRequest:
        return f"user~{sha256(user.encode()).hexdigest()[:32]}:" if user else ""


def check_user_name(name: str) -> str:
    """Return ``name`` if a user can have it. Raises: InvalidRequest.

    The rule is wide, so that users keep their names from Kafka, such as ``CN=lee,O=shop``. Its
    first character keeps a name apart from ``*``, from a group and from a comment in a key file.
    """
    if not isinstance(name, str) or not 0 < len(name) <= MAX_NAME_CHARS:
        raise InvalidRequest(f"a user name has 1 to {MAX_NAME_CHARS} characters")
    if not _USER_NAME.fullmatch(name):
        raise InvalidRequest(
            f"user name {name!r}: use printable ASCII characters, beginning with a letter, a digit, "
            "_, - or @ISSUER/, and not ending with a space"
        )
    if name.partition(":")[0] == CLUSTER_USER:
        raise InvalidRequest(f"user name {name!r}: {CLUSTER_USER} is reserved for the cluster")
    return name


def is_group_name(name: str) -> bool:
    """Return whether a grant or an ACL can name this group."""
    own = name.removeprefix(issuer_prefix(name))
    return (
        len(name) <= MAX_NAME_CHARS
        and own not in ("", "*")
        and own.isprintable()
        and not (own == name and name.startswith(ISSUER_MARK))
    )


def check_group_name(name: str) -> str:
    """Return ``name`` if a group can have it. Raises: InvalidRequest."""
    if not is_group_name(name):
        raise InvalidRequest(
            f"group name {name[:300]!r}: use 1 to {MAX_NAME_CHARS} printable characters other than "
            "a single *, and a leading @ only in @ISSUER/NAME"
        )
    return name
