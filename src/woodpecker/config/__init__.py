"""Settings of the command line: flags, then ``WOODPECKER_*``, then one TOML file, then defaults.

The file is the first of ``$WOODPECKER_CONFIG``, ``./woodpecker.toml`` and
``$XDG_CONFIG_HOME/woodpecker/woodpecker.toml``. Table ``[log]`` (``WOODPECKER_LOG_...``) holds the
options that ``log create`` gives to new logs, table ``[logstore]`` (``WOODPECKER_LOGSTORE_...``) what
``logstore serve`` needs, table ``[streaming]`` what coordinators and streaming nodes do. The library itself reads none of this, but for secrets (``_OF_OTHERS``).
"""

import json
import os
import re
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

from woodpecker.app.store.urls import as_url
from woodpecker.base.amounts import other_forms, whole_number
from woodpecker.base.host.home import expanded, home_of
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import decode_text, named, setting_of
from woodpecker.config import paths
from woodpecker.config.table import PREFIX, SETTINGS, Setting, Value, bounds_text
from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.options import BOUNDS, make_options
from woodpecker.log.storage.url import nearest, without_secrets

__all__ = ["SETTINGS", "Config", "Setting", "Value", "bounds_text", "load", "parse_option"]

FILE_VARIABLE = "WOODPECKER_CONFIG"
CHOICES = {"output": ("table", "json"), "streaming.console": ("read", "write")}
TABLES = ("log", "logstore", "streaming")
LONGEST_FILE_BYTES = 1 << 20
_OF_OTHERS = {  # read elsewhere: secrets (app/client.py), the test suite's switch
    FILE_VARIABLE,
    "WOODPECKER_ETCD_USER",
    "WOODPECKER_ETCD_PASSWORD",
    "WOODPECKER_SECRET",
    "WOODPECKER_KEY",
    "WOODPECKER_OAUTH_TOKEN",
    "WOODPECKER_NO_SKIPS",
    "WOODPECKER_TEST_SETTINGS",
}
# Kubernetes sets these in every pod for a service named "woodpecker" or "woodpecker-...", as docker links did
_OF_KUBERNETES = re.compile(
    r"WOODPECKER_(\w+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)"
)
_OF_ONE_STORE = ("metadata", "buffer")  # these belong to the store named beside them
_LISTS = (
    "streaming.address",
    "streaming.kafka",
    "streaming.oauth_audience",
    "streaming.oauth_user_claim",
    "streaming.oauth_groups_claim",
)
_ISSUERS = "streaming.oauth_issuers"
_NAMES = ("zone", "logstore.node", "logstore.group", "streaming.node")  # which may be numbers


@dataclass(frozen=True, slots=True, kw_only=True)
class Chosen:
    """The value of a setting and where it comes from; ``rank`` 0 is a flag, 3 the default."""

    value: Value
    source: str
    rank: int


def data_dir(environ: Mapping[str, str]) -> Path | None:
    """Where logs live when no store is named: ``$XDG_DATA_HOME/woodpecker``; None: there is no home."""
    return _xdg(environ, "XDG_DATA_HOME", ".local/share")


def state_directory(environ: Mapping[str, str]) -> Path | None:
    """Return where commands keep notes between runs, or None if the user has no home."""
    return _xdg(environ, "XDG_STATE_HOME", ".local/state")


def _xdg(environ: Mapping[str, str], variable: str, fallback: str) -> Path | None:
    given = environ.get(variable, "")
    if Path(given).is_absolute():  # the XDG rule: relative ones are ignored
        return Path(given) / "woodpecker"
    home = home_of(environ)
    return None if home is None else home / fallback / "woodpecker"


class Config:
    """All settings as chosen. ``file`` is the TOML file that was read, if one was.

    With ``store_outranks_address``, ``streaming.address`` may be left over from another service.
    """

    def __init__(
        self, chosen: dict[str, Chosen], file: Path | None, *, store_outranks_address: bool = False
    ) -> None:
        self.store_outranks_address = store_outranks_address
        self._chosen = chosen
        self.file = file

    def __getitem__(self, name: str) -> Value:
        return self._chosen[name].value

    def __iter__(self) -> Iterator[tuple[Setting, Chosen]]:
        return ((SETTINGS[name], chosen) for name, chosen in self._chosen.items())

    def source(self, name: str) -> str:
        """Where a setting comes from; "default" if from nowhere."""
        return self._chosen[name].source

    def text(self, name: str) -> str | None:
        """A setting that is text or not set."""
        value = self[name]
        return None if value is None else str(value)

    def log_options(self) -> dict[str, Value]:
        """Options for new logs that were set anywhere but by default."""
        return {
            name: chosen.value
            for name in BOUNDS
            if (chosen := self._chosen[f"log.{name}"]).source != "default"
        }


_YES, _NO = ("true", "1", "yes", "on"), ("false", "0", "no", "off")


def load(
    flags: Mapping[str, Value], environ: Mapping[str, str] = os.environ, cwd: Path | None = None
) -> Config:
    """Put the settings together. ``flags``: by setting name; None means not given.

    Raises: InvalidRequest: unknown name (with the nearest valid one), bad value, unreadable file,
    or settings that contradict each other.
    """
    cwd = cwd or Path.cwd()
    file = _find_file(environ, cwd)
    chosen = {
        name: Chosen(value=setting.default, source="default", rank=3)
        for name, setting in SETTINGS.items()
    }
    directory = data_dir(environ)
    if directory is not None:
        chosen["store"] = Chosen(value=directory.as_uri(), source="default", rank=3)
    if file is not None:
        chosen.update(_from_file(file))
    # The store that the file names, and the one that the environment would select without flags.
    stores = {2: _store_of(chosen["store"], file)}
    chosen.update(_from_environment(environ))
    stores[1] = _store_of(chosen["store"], file)
    chosen.update(
        {
            name: Chosen(value=_checked(name, value, "flag"), source="flag", rank=0)
            for name, value in flags.items()
            if value is not None
        }
    )
    if chosen["store"].value is None:
        raise InvalidRequest(
            "no store was given, and this user has no home directory for the default store: give --store, or set HOME"
        )
    in_use = _store_of(chosen["store"], file)
    _drop_those_of_other_stores(chosen, stores, in_use)
    for name in paths.PATHS:
        choice = chosen[name]
        if isinstance(choice.value, str) and choice.source != "default":
            paths.check_expanded(name, choice.value, choice.source)
            paths.check_local(name, choice.value, choice.source)
            if file is not None and choice.source == str(file):
                paths.check_unambiguous(file, name, choice.value, cwd)
                chosen[name] = replace(choice, value=paths.beside(file, choice.value))
    _check_together(chosen)
    return Config(chosen, file, store_outranks_address=_outranks_address(chosen, stores, in_use))


def _find_file(environ: Mapping[str, str], cwd: Path) -> Path | None:
    named = setting_of(environ.get(FILE_VARIABLE, ""))
    if named:
        path = cwd / expanded(named)
        if not os.path.isfile(path):  # noqa: PTH113  one that may not be looked at is none
            raise InvalidRequest(f"{FILE_VARIABLE}={named}: there is no such file")
        return path
    user = _xdg(environ, "XDG_CONFIG_HOME", ".config")
    paths = [directory / "woodpecker.toml" for directory in (cwd, user) if directory is not None]
    return next((path for path in paths if os.path.isfile(path)), None)  # noqa: PTH113


def _from_file(path: Path) -> dict[str, Chosen]:
    text = ""
    try:
        text = decode_text(_small_file(path), str(path))
        tables = tomllib.loads(text)
    except (OSError, ValueError) as error:
        why = "a number is too long" if "int_max_str" in str(error) else _explained(error, text)
        raise InvalidRequest(f"{path} cannot be read as TOML: {why}") from None
    except RecursionError:
        raise InvalidRequest(f"{path} cannot be read as TOML: it is nested too deeply") from None
    found: dict[str, Any] = {}
    for name, value in tables.items():
        if name in TABLES and isinstance(value, dict):
            found |= {f"{name}.{option}": setting for option, setting in value.items()}
        else:
            found[name] = value
    if isinstance(found.get(_ISSUERS), dict):
        found[_ISSUERS] = _issuers_as_json(found[_ISSUERS], path)
    return {
        name: Chosen(value=_checked(name, value, str(path)), source=str(path), rank=2)
        for name, value in found.items()
    }


def _issuers_as_json(tables: dict[str, Any], file: Path) -> str:
    """Convert the tables of named issuers to the text that a flag would have."""
    for table in tables.values():
        for part, value in table.items() if isinstance(table, dict) else ():
            if f"streaming.oauth_{part}" in paths.PATHS and isinstance(value, str) and value:
                table[part] = str(file.parent / expanded(value))
            elif part == "proxy" and value is False:
                table[part] = "off"
    # A date becomes null, which is refused like any other value that is not text.
    return json.dumps(tables, default=lambda _: None)


def _explained(error: Exception, text: str) -> str:
    """Add the character at which the parser stopped, if it is one that an editor hides or disguises."""
    at = re.search(r"line (\d+), column (\d+)", str(error))
    lines = text.replace("\r\n", "\n").split("\n")
    found = "" if at is None else lines[int(at[1]) - 1][int(at[2]) - 1 :][:1]
    return str(error) if found.isascii() and found.isprintable() else f"{error}: {named(found)}"


def _small_file(path: Path) -> bytes:
    with path.open("rb") as file:
        data = file.read(LONGEST_FILE_BYTES + 1)
    if len(data) > LONGEST_FILE_BYTES:
        raise InvalidRequest(f"{path} is larger than 1 MiB: that is too large for a settings file")
    return data


def _from_environment(environ: Mapping[str, str]) -> dict[str, Chosen]:
    by_variable = {setting.variable: name for name, setting in SETTINGS.items()}
    found = {}
    for variable in sorted(environ):
        text = setting_of(environ[variable])
        if not variable.startswith(PREFIX) or variable in _OF_OTHERS or not text:
            continue
        if variable not in by_variable:
            if _OF_KUBERNETES.fullmatch(variable):
                continue
            raise InvalidRequest(
                f"unknown setting {variable} in the environment: {nearest(variable, by_variable)}"
            )
        name = by_variable[variable]
        paths.check_comment(variable, text)
        value = _checked(name, text, variable)
        found[name] = Chosen(value=value, source=variable, rank=1)
    return found


def _checked(name: str, value: object, source: str) -> Value:
    """The value in its right type; text is read as numbers and booleans where those are meant."""
    if name not in SETTINGS:
        raise InvalidRequest(f"{source}: unknown setting {name!r}: {nearest(name, SETTINGS)}")
    if name.startswith("log."):
        return _log_option(name, value, source)
    if isinstance(SETTINGS[name].default, bool):
        word = str(value).lower()
        if word not in {*_YES, *_NO}:
            raise InvalidRequest(f"{source}: {name}={value!r}: must be true or false")
        return word in _YES
    if SETTINGS[name].word and str(value).lower() == SETTINGS[name].word:
        return SETTINGS[name].word
    if SETTINGS[name].high is not None:
        return _whole_number(SETTINGS[name], value, source)
    value = _as_text(SETTINGS[name], value)
    if not isinstance(value, str) or not value:
        raise InvalidRequest(f"{source}: {name}={value!r}: must be text")
    if name in CHOICES and value.lower() in CHOICES[name]:
        return value.lower()
    if name in CHOICES:
        choices = ", ".join(CHOICES[name])
        raise InvalidRequest(f"{source}: {name}={value!r}: must be one of {choices}")
    return value


def _as_text(setting: Setting, value: object) -> object:
    """Convert the booleans, lists and numbers that TOML offers to the text that a flag would have."""
    words, word = setting.bounds.split(", "), str(value).lower()
    if "off" in words and word in _NO:
        return "off"
    if "on" in words and word in _YES:
        return "on"
    if setting.name in _LISTS and isinstance(value, list):
        return ",".join(value) if all(isinstance(element, str) for element in value) else value
    return str(value) if setting.name in _NAMES and type(value) is int else value


def _as_integer(name: str, value: object) -> int | None:
    """Return the whole number that text or a TOML number names, or None."""
    if isinstance(value, str):
        return whole_number(name, value)
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return value if type(value) is int else None


def _whole_number(setting: Setting, value: object, source: str) -> int | None:
    if setting.default is None and str(value).lower() == "none":
        return None
    number = _as_integer(setting.name, value)
    if number is None or not setting.low <= number <= (setting.high or 0):
        raise InvalidRequest(
            f"{source}: {setting.name}={value!r}: must be a whole number within {setting.bounds}"
            f"{other_forms(setting.name)}"
        )
    return number


def _log_option(name: str, value: object, source: str) -> Value:
    option = name.removeprefix("log.")
    try:
        made = make_options(Options(), {option: parse_option(option, value)})
    except InvalidRequest as error:
        raise InvalidRequest(f"{source}: {error}") from None
    chosen: Value = getattr(made, option)
    return chosen


def parse_option(name: str, value: object) -> Value:
    """A log option from text: numbers as numbers (``1_000_000``, ``7d``, ``1GB`` too), ``none`` as no limit.

    Raises: InvalidRequest: the option is a number, and the text names none.
    """
    bound = BOUNDS.get(name)
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if bound is None or not isinstance(value, str):
        return cast("Value", value)  # make_options judges it
    if bound.choices:
        return value.lower() if value.lower() in bound.choices else value
    if bound.nullable and value.lower() == "none":
        return None
    if bound.is_list:
        return value
    number = whole_number(name, value)
    if number is None:
        raise InvalidRequest(f"option {name}={value!r}: must be an integer{other_forms(name)}")
    return number


def _store_of(store: Chosen, file: Path | None) -> str | None:
    """Return a store's URL in a form that can be compared, or None if nobody has named one."""
    if store.source == "default":
        return None
    text = str(store.value)
    if file is not None and store.source == str(file):
        text = paths.beside(file, text)
    # A URL that is invalid is reported when it is used.
    with suppress(InvalidRequest):
        text = as_url(text)
    return text.rstrip("/")


def _drop_those_of_other_stores(
    chosen: dict[str, Chosen], stores: Mapping[int, str | None], in_use: str | None
) -> None:
    """Drop a metadata or buffer setting that was given for another store than the one in use.

    Args:
        stores: by rank, the store that the settings of that rank were given for.
    """
    for name in _OF_ONE_STORE:
        other = chosen[name]
        if other.value is not None and stores.get(other.rank) not in (None, in_use):
            ignored = f"default ({other.source} belongs to the store named there)"
            chosen[name] = Chosen(value=None, source=ignored, rank=3)
            if other.source == SETTINGS[name].variable:
                paths.warn_once(
                    f"woodpecker: {other.source} is ignored, because --store replaces the store "
                    f"that it was set for; give --{name} if it applies to this store too"
                )


def _outranks_address(
    chosen: dict[str, Chosen], stores: Mapping[int, str | None], in_use: str | None
) -> bool:
    """Return whether the store in use overrides whatever the address was given for."""
    store, address = chosen["store"], chosen["streaming.address"]
    if address.value is None or store.rank >= address.rank or stores[address.rank] == in_use:
        return False
    # A variable may add the store to a file's address, but a flag always says which one is meant.
    return store.source == "flag" or stores[address.rank] is not None


def _check_together(chosen: dict[str, Chosen]) -> None:
    store, buffer = str(chosen["store"].value), chosen["buffer"].value
    has_scheme = "://" in store and not store.startswith("file://")
    mode = chosen["log.mode"]
    if mode.value == "file" and has_scheme and buffer is None:
        raise InvalidRequest(
            f"log.mode=file ({mode.source}) contradicts store={without_secrets(store)} "
            f"({chosen['store'].source}): a bucket needs buffer=file:///dir for open segments"
        )
