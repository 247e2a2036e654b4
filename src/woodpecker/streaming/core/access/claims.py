"""Reads the user and the groups from the claims of a token. Pure."""

from collections.abc import Mapping
from typing import Any

from woodpecker.streaming.core.access.names import is_group_name, qualified
from woodpecker.streaming.core.access.tokens import invalid

Claims = Mapping[str, Any]


def claim_at(claims: Claims, name: str) -> Any:  # noqa: ANN401  any JSON
    """Return a claim or None. A name that begins with ``/`` is a JSON Pointer to a nested one."""
    if name in claims or not name.startswith("/"):
        return claims.get(name)
    found: Any = claims
    for step in name.split("/")[1:]:
        key = step.replace("~1", "/").replace("~0", "~")
        found = found.get(key) if isinstance(found, dict) else None
    return found


def _listed(claims: Claims, setting: str) -> list[str]:
    # A single claim may have a comma in its name.
    return [setting] if setting in claims else [part.strip() for part in setting.split(",")]


def user_in(claims: Claims, setting: str) -> str:
    """Return the first of these claims that the token has. Raises: TokenRefused."""
    values = (claim_at(claims, name) for name in _listed(claims, setting))
    user = next((value for value in values if value is not None), None)
    if not isinstance(user, str) or not user:
        raise invalid(f"it has no claim {setting} that names a user{_advice(claims, setting)}")
    return user


def groups_in(claims: Claims, setting: str, label: str) -> frozenset[str]:
    """Return the groups in all of these claims, except those that no rule could name.

    [C331] Raises: TokenRefused: the token may have more groups, so a DENY could be missed.
    """
    found: list[str] = []
    for name in _listed(claims, setting) if setting else ():
        value = claim_at(claims, name)
        if value is None and _is_elsewhere(claims, name):
            raise invalid(
                f"the issuer left out the claim {name}, as it does for too many groups: have it "
                "send only the groups or roles of this application"
            )
        names = [] if value is None else value if isinstance(value, list) else [value]
        if not all(isinstance(group, str) for group in names):
            raise invalid(f"its claim {name} is neither a name nor a list of names")
        found += [qualified(label, group) for group in names]
    return frozenset(filter(is_group_name, found))


def missing_groups(claims: Claims, setting: str) -> str:
    """Say which claim with groups a token lacks, or return "". The text quotes only the setting.

    A token may lack some of several claims, unless one of them is only misspelled.
    """
    names = _listed(claims, setting) if setting else []
    missing = [name for name in names if claim_at(claims, name) is None]
    advice = _advice(claims, setting) if missing else ""
    if not missing or not (advice or missing == names):
        return ""
    return f"lacks the claim {' or '.join(missing)} that should name its groups{advice}"


def _advice(claims: Claims, setting: str) -> str:
    for name in _listed(claims, setting):
        if claim_at(claims, name) is None and (meant := _pointer(claims, name.lstrip("$./"))):
            return f" (write {meant} in the server's setting)"
    return ""


def _pointer(claims: Claims, path: str) -> str:
    """Return the JSON Pointer of the claim that a path with dots or slashes means, or ""."""
    for key, value in claims.items():
        step = "/" + key.replace("~", "~0").replace("/", "~1")
        if key == path and value is not None:
            return step
        leads_on = isinstance(value, dict) and path.startswith((f"{key}.", f"{key}/"))
        if leads_on and (rest := _pointer(value, path[len(key) + 1 :])):
            return step + rest
    return ""


def _is_elsewhere(claims: Claims, name: str) -> bool:
    """Recognize a distributed claim of OpenID Connect, and Entra's short form of one."""
    name, elsewhere = name.removeprefix("/"), claims.get("_claim_names")
    is_distributed = isinstance(elsewhere, dict) and name in elsewhere
    return is_distributed or (name == "groups" and bool(claims.get("hasgroups")))
