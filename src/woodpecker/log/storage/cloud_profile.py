"""Reads keys, region and endpoint from the shared AWS files, which obstore does not read.

botocore is optional and slow to import, so it gets only the profiles without static keys.
"""

import configparser
import os
import re
import shlex
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import field
from importlib.util import find_spec
from pathlib import Path

from woodpecker.base.host.home import home_of
from woodpecker.base.host.local_paths import read_small
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import decode_text
from woodpecker.errors import InvalidRequest

# AWS's own tools follow these settings before, or after, the keys of the credentials file.
_BEFORE_KEYS = ("role_arn", "sso_session", "sso_start_url")
_AFTER_KEYS = ("login_session", "credential_process")
_ADVICE = "export its keys (aws configure export-credentials --format env)"
_CONFIG, _CREDENTIALS = "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"
_USUAL_NAMES = {_CONFIG: "config", _CREDENTIALS: "credentials"}

_Sections = Mapping[str, Mapping[str, str]]


@dataclass(frozen=True, slots=True, kw_only=True)
class AwsProfile:
    """A profile's static keys, which are empty if it has none.

    Attributes:
        for_botocore: the profile's name, if botocore must get its keys.
    """

    for_botocore: str = ""
    access_key_id: str = ""
    secret_access_key: str = field(default="", repr=False)
    session_token: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class AwsLocation:
    """Where a profile sends requests to S3. The fields are empty if it does not say."""

    region: str = ""
    endpoint: str = ""


def read_profile(profile: str, env: Mapping[str, str]) -> AwsProfile:
    """Return the keys of ``profile``, else of ``AWS_PROFILE``, else of the default profile.

    Raises:
        InvalidRequest: a file is unreadable, a profile that was asked for by name is missing, or
            the profile needs botocore or a code from a person, and cannot have that.
    """
    wanted = _wanted(profile, env)
    name = wanted or "default"
    credentials = _sections(_CREDENTIALS, env)
    values = _values(name, _sections(_CONFIG, env), credentials)
    if wanted and not values:
        config_file, credentials_file = files_of(env)
        raise InvalidRequest(
            f"AWS profile {name!r} is neither in {credentials_file} nor in {config_file}"
        )
    key_id = values.get("aws_access_key_id", "")
    has_first_keys = credentials.get(name, {}).get("aws_access_key_id")
    rivals = _BEFORE_KEYS if has_first_keys else (*_BEFORE_KEYS, *_AFTER_KEYS)
    if setting := next((rival for rival in rivals if values.get(rival)), None):
        if values.get("mfa_serial"):
            raise InvalidRequest(f"AWS profile {name!r} asks for an MFA code: {_ADVICE}")
        if not has_botocore():
            raise InvalidRequest(
                f"AWS profile {name!r} has {setting}, which needs botocore: run `pip install "
                f"botocore`, {_ADVICE}, or select another profile"
            )
        return AwsProfile(for_botocore=name)
    return AwsProfile(
        access_key_id=key_id,
        secret_access_key=values.get("aws_secret_access_key", ""),
        session_token=values.get("aws_session_token", ""),
    )


def has_botocore() -> bool:
    """Return whether botocore is installed, without importing it."""
    return find_spec("botocore") is not None


def files_of(env: Mapping[str, str]) -> tuple[Path, Path]:
    """Return the paths of the config file and of the credentials file."""
    return _path(_CONFIG, env), _path(_CREDENTIALS, env)


def read_location(profile: str, env: Mapping[str, str]) -> AwsLocation:
    """Return the profile's region and endpoint, which count wherever the keys come from.

    Raises: InvalidRequest: a file is unreadable, or the profile's ``services`` section is missing.
    """
    name = _wanted(profile, env) or "default"
    config_file, config = _path(_CONFIG, env), _sections(_CONFIG, env)
    values = _values(name, config, _sections(_CREDENTIALS, env))
    region = values.get("region", "")
    ignore = "ignore_configured_endpoint_urls"
    if (env.get(f"AWS_{ignore.upper()}") or values.get(ignore, "")).lower() == "true":
        return AwsLocation(region=region)
    section = f"services {values.get('services', '')}"
    if values.get("services") and section not in config:
        raise InvalidRequest(
            f"AWS profile {name!r} refers to [{section}], which {config_file} lacks: add it, or "
            "remove the profile's setting services"
        )
    # The settings of one service are the indented lines below its name.
    lines = (line.partition("=") for line in config.get(section, {}).get("s3", "").splitlines())
    of_s3 = {key.strip(): value.strip() for key, _, value in lines}
    endpoint = of_s3.get("endpoint_url") or values.get("endpoint_url", "")
    return AwsLocation(region=region, endpoint=endpoint)


def _wanted(profile: str, env: Mapping[str, str]) -> str:
    return profile or env.get("AWS_PROFILE") or env.get("AWS_DEFAULT_PROFILE") or ""


def _path(variable: str, env: Mapping[str, str]) -> Path:
    """AWS's own tools expand variables and ``~``, which a unit file or an env file does not."""
    home = home_of(env) or Path("/")
    if not env.get(variable):
        return home / ".aws" / _USUAL_NAMES[variable]
    text = re.sub(r"\$\{?(\w+)\}?", lambda name: env.get(name[1], name[0]), env[variable])
    return home / text[2:] if text.startswith("~/") else Path(os.path.expanduser(text))  # noqa: PTH111  never raises


def _values(name: str, config: _Sections, credentials: _Sections) -> dict[str, str]:
    """As in AWS's own tools, the last section of the config file that names the profile counts."""
    own = [values for section, values in config.items() if _profile_in(section) == name]
    return {**(own[-1] if own else {}), **credentials.get(name, {})}


def _profile_in(section: str) -> str | None:
    with suppress(ValueError):
        match shlex.split(section):
            case ["profile", name] | ["default" as name]:
                return name
    return None


def _sections(variable: str, env: Mapping[str, str]) -> _Sections:
    """Passing over an unreadable file could change the identity or the endpoint of requests."""
    path = _path(variable, env)
    parser = configparser.ConfigParser(interpolation=None, default_section="\0none")
    try:
        parser.read_string(decode_text(read_small(path, str(path), 16), str(path)))
    except FileNotFoundError, NotADirectoryError:
        if not env.get(variable):
            return {}
        reason = "it does not exist"
    except OSError as error:
        # Services often run with a home that they cannot enter, and which holds nothing of theirs.
        if not (env.get(variable) or os.path.lexists(path.parent)):
            return {}
        reason = str(error.strerror)
    except configparser.Error as error:
        # The parser's own text quotes the line, which may hold a secret.
        line = getattr(error, "lineno", None) or getattr(error, "errors", [("?",)])[0][0]
        reason = f"line {line} is malformed or repeats a name"
    else:
        return {name: dict(parser[name]) for name in parser.sections()}
    raise InvalidRequest(
        f"{path} cannot be read as AWS settings ({reason}): repair the file, or set "
        f"{variable}={os.devnull} to do without it"
    )
