"""The settings that say which OAuth issuers a process trusts, and what their tokens must have."""

import json
from collections.abc import Callable, Mapping
from typing import Any

from woodpecker.errors import InvalidRequest
from woodpecker.log.storage.url import nearest
from woodpecker.streaming.auth import issuer
from woodpecker.streaming.auth.issuer import IssuerSettings
from woodpecker.streaming.core.access.names import LABEL

MOST_ISSUERS = 20
_DEFAULTS = {
    "issuer": "",
    "audience": "",
    "audience_claim": issuer.AUDIENCE_CLAIM,
    "user_claim": issuer.USER_CLAIM,
    "groups_claim": "",
    "jwks_url": "",
    "jwks_token_file": "",
    "ca": "",
    "proxy": "",
}
_LISTS = ("audience", "user_claim", "groups_claim")


def configured(setting: Callable[[str], Any]) -> tuple[IssuerSettings, ...]:
    """Return the issuers that the settings name. Raises: InvalidRequest."""
    given = {part: str(setting(f"oauth_{part}") or usual) for part, usual in _DEFAULTS.items()}
    found = [] if given == _DEFAULTS else [_checked("", given)]
    found += [_checked(*pair) for pair in named_issuers(setting("oauth_issuers")).items()]
    # Audiences alone do not keep two issuers apart, because a client can often choose its own.
    sources = [(other.name, other.jwks_url) for other in found]
    if twice := next((name for name, url in sources if sources.count((name, url)) > 1), ""):
        raise InvalidRequest(
            f"the issuer {twice} is configured twice with the same keys: give each its own "
            "jwks_url, or keep one and give it all audiences and claims"
        )
    return tuple(found)


def named_issuers(text: str | None) -> dict[str, dict[str, str]]:
    """Parse ``oauth_issuers`` into the complete settings of each issuer."""
    try:
        tables = json.loads(text or "{}", object_pairs_hook=_without_repeats)
    except ValueError, RecursionError:
        tables = None
    if not isinstance(tables, dict) or not all(
        isinstance(table, dict) for table in tables.values()
    ):
        raise InvalidRequest(
            "oauth_issuers must have a table for each issuer, or be JSON such as "
            '{"pods": {"issuer": "https://...", "audience": "woodpecker"}}'
        )
    if len(tables) > MOST_ISSUERS:
        raise InvalidRequest(f"oauth_issuers has {len(tables)} issuers; {MOST_ISSUERS} are allowed")
    return {label: _completed(label, table) for label, table in tables.items()}


def _without_repeats(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    names = [name for name, _ in pairs]
    if len(set(names)) < len(names):
        raise InvalidRequest(f"oauth_issuers has {max(names, key=names.count)!r} twice: keep one")
    return dict(pairs)


def _completed(label: str, table: Mapping[str, Any]) -> dict[str, str]:
    if not LABEL.fullmatch(label):
        raise InvalidRequest(
            f"oauth_issuers: name {label[:100]!r}: use up to 32 lowercase letters, digits and -, "
            "beginning with a letter"
        )
    given = dict(_DEFAULTS)
    for part, value in table.items():
        name = issuer.setting_name(label, part)
        if part not in _DEFAULTS:
            raise InvalidRequest(f"unknown setting {name!r}: {nearest(part, _DEFAULTS)}")
        items = value if part in _LISTS and isinstance(value, list) else [value]
        if not items or not all(isinstance(element, str) and element for element in items):
            raise InvalidRequest(f"{name} must be text")
        given[part] = ",".join(items)
    if given["proxy"].lower() in ("off", "no", "false"):
        given["proxy"] = issuer.NO_PROXY
    return given


def _checked(label: str, given: Mapping[str, str]) -> IssuerSettings:
    found = IssuerSettings(
        label=label,
        name=given["issuer"],
        audiences=tuple(filter(None, map(str.strip, given["audience"].split(",")))),
        **{part: given[part] for part in _DEFAULTS if part not in ("issuer", "audience")},
    )
    named = found.setting
    if not found.name:
        part = next(
            (setting for setting in _DEFAULTS if given[setting] != _DEFAULTS[setting]), "audience"
        )
        raise InvalidRequest(f"the setting {named(part)} needs {named('issuer')}")
    if not found.audiences:
        raise InvalidRequest(
            f"{named('issuer')} needs {named('audience')}, or tokens for other services would be "
            f"accepted: give the value that this cluster's tokens have in their claim {found.audience_claim}"
        )
    for part in ("user_claim", "groups_claim"):
        if given[part] and not all(map(str.strip, given[part].split(","))):
            raise InvalidRequest(f"{named(part)} has an empty name: give claims such as a,b")
    _check_source(found)
    return found


def _check_source(found: IssuerSettings) -> None:
    """Refuse what would keep the keys from arriving safely, or would have no effect."""
    named, url = found.setting, found.jwks_url or found.name
    first = named("jwks_url" if found.jwks_url else "issuer")
    if not found.has_file and not issuer.is_safe(url):
        raise InvalidRequest(
            f"{first} must be a URL that begins with https:// and has no login; http:// is accepted "
            f"only for a loopback address, and file:// only in {named('jwks_url')}"
        )
    for part in ("ca", "proxy"):
        if getattr(found, part) not in ("", issuer.NO_PROXY) and not issuer.is_encrypted(url):
            raise InvalidRequest(f"{named(part)} is set, so {first} needs https://")
    if found.has_file:
        if found.jwks_token_file:
            raise InvalidRequest(
                f"{named('jwks_token_file')} has no use, because {first} is a file"
            )
        issuer.fetch_keys(found)
    if found.ca:
        issuer.tls_context(found)
    if found.proxy not in ("", issuer.NO_PROXY):
        issuer.parse_proxy(found.proxy, named("proxy"))
    issuer.fetch_token(found)
