"""Makes the SDK take a container's keys from ``AWS_CONTAINER_CREDENTIALS_FULL_URI``.

The SDK uses that address only together with a token file, and otherwise silently takes the
machine's role. AWS's own tools also accept the token in a variable, or no token at all.
"""

import atexit
import functools
import os
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from woodpecker.base.runtime.reloading import memory_file

ADDRESS = "AWS_CONTAINER_CREDENTIALS_FULL_URI"
TOKEN = "AWS_CONTAINER_AUTHORIZATION_TOKEN"  # noqa: S105  not a password
# The agents of ECS and EKS, which speak plain HTTP on the container's own machine.
AGENTS = ("169.254.170.2", "169.254.170.23", "fd00:ec2::23")


def overlooked_address(env: Mapping[str, str]) -> str:
    """Return the address of the container's keys if the SDK would ignore it, and otherwise ""."""
    has_web_identity = env.get("AWS_WEB_IDENTITY_TOKEN_FILE") and env.get("AWS_ROLE_ARN")
    if has_web_identity or env.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"):
        return ""
    return "" if env.get(f"{TOKEN}_FILE") else env.get(ADDRESS, "").strip()


def token_problem(env: Mapping[str, str]) -> str:
    """Say why the container's token cannot be used, or return ""."""
    token = env.get(TOKEN, "").strip()
    if token.isascii() and token.isprintable():
        return ""
    return f"{TOKEN} cannot be sent in an HTTP header: give one line of ASCII characters"


def container_config(address: str, env: Mapping[str, str]) -> dict[str, str]:
    """Return the SDK's settings for that address. Raises: OSError."""
    token = env.get(TOKEN, "").strip()
    return {
        "aws_container_credentials_full_uri": address,
        "aws_container_authorization_token_file": _file_with(token, os.getpid()),
    }


@functools.cache
def _file_with(token: str, pid: int) -> str:
    """Return the path of a private file that lasts as long as the process ``pid``."""
    try:
        # A file in memory needs no writable directory, and a kill leaves no secret behind.
        descriptor = memory_file()
    except OSError:
        descriptor, path = tempfile.mkstemp(prefix="woodpecker-token-")
        atexit.register(_remove, path, pid)
        with os.fdopen(descriptor, "w") as file:
            file.write(token)
        return path
    os.write(descriptor, token.encode())
    return f"/proc/self/fd/{descriptor}"


def _remove(path: str, pid: int) -> None:
    # A forked child inherits this handler, and its parent still needs the file.
    if os.getpid() == pid:
        with suppress(OSError):
            Path(path).unlink()
