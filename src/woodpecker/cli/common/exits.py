"""Turns errors into exit codes, with one code for each class of error (docs/reference/cli.md)."""

import contextlib
import os
import re
import sys
import traceback
from collections.abc import Iterator, Sequence

import typer

from woodpecker.base.host.system import is_closed_pipe
from woodpecker.base.text import visible
from woodpecker.cli.common import usage
from woodpecker.errors import WoodpeckerError

OK, INTERNAL, USAGE, UNUSABLE = 0, 1, 2, 16
INTERRUPTED, TERMINATED = 130, 143
CODES = {
    "invalid_request": 3,
    "not_found": 4,
    "already_exists": 5,
    "conflict": 6,
    "fenced": 7,
    "log_ended": 8,
    "not_written": 9,
    "overloaded": 10,
    "outcome_unknown": 11,
    "out_of_range": 12,
    "unavailable": 13,
    "corrupt": 14,
    "closed": 15,
    "aborted": 17,
    "producer_expired": 18,
    "channel_finished": 19,
}
# Errors name what a Python program would write; a shell has other words for it.
WORDS = {
    "create_channel()": "`woodpecker channel create`",
    "exist_ok=True": "--exist-ok",
    "follow=True": "--follow",
    "payload='json'": "--payload json",
    "payload='text'": "--payload text",
    "errors='null'": "--errors null",
    "unknown_fields='ignore'": "--unknown-fields ignore",
    "infer_rows='all'": "--infer-rows all",
    "infer_rows": "--infer-rows",
    "payload='binary'": "--payload binary",
    "allow_gaps=True": "--allow-gaps",
    "partition_by": "--partition-by",
    "commit_bytes": "--commit-bytes",
    "commit_after_s": "--commit-after",
    "the metadata= that": "the --metadata that",
    "or buffer= with": "or --buffer with",
    "read_only=True": "WOODPECKER_READ_ONLY=true",
}
# An error may repeat what was typed, which may be a URL with a key or a password.
_SECRETS = re.compile(
    r"(?:(?<=secret_access_key=)|(?<=session_token=)|(?<=account_key=)|(?<=sas_token=))[^&\s')]+"
    r"|(?<=://)[^/\s]+(?=@)"
)


class Terminated(BaseException):
    """Raised when SIGTERM has ended the command, after it has closed what it had open."""


class Debug:
    """Records whether ``--debug`` was given. It is set once, before anything can fail."""

    on = False


@contextlib.contextmanager
def guarded(typed: Sequence[str]) -> Iterator[None]:
    """Errors become one line on stderr and an exit code; a closed pipe is no error.

    ``typed``: the words of the command line, for what to type instead.
    """
    try:
        yield
        sys.stdout.flush()  # a closed pipe may show only now
    except WoodpeckerError as error:
        _say(f"{error.code}: {in_shell_words(error)}")
        raise typer.Exit(CODES.get(error.code, INTERNAL)) from None
    except usage.UsageError as error:
        if usage.is_help(error):
            print(error)
        else:
            _say(usage.told(error, typed))
        raise typer.Exit(USAGE) from None
    except (KeyboardInterrupt, Terminated) as error:
        if Debug.on:
            traceback.print_exc()
        code = TERMINATED if isinstance(error, Terminated) else INTERRUPTED
        raise typer.Exit(code) from None
    except UnicodeEncodeError as error:
        _say(f"invalid_request: an argument or a variable is not UTF-8: {error}")
        raise typer.Exit(CODES["invalid_request"]) from None
    except OSError as error:
        if is_closed_pipe(error):
            drop_stdout()
            raise typer.Exit(OK) from None
        _say(f"error: {in_shell_words(error)}")
        raise typer.Exit(INTERNAL) from None


def in_shell_words(error: BaseException) -> str:
    """Return an error's text as one line, with options in the place of Python's arguments."""
    line = re.sub(r"\ballow=\['([^']*)'\]", r"--allow \1", " ".join(str(error).split()))
    for python, shell in WORDS.items():
        line = line.replace(python, shell)
    return line


def _say(line: str) -> None:
    if Debug.on:
        sys.stderr.write(_SECRETS.sub("...", traceback.format_exc()))
    print(f"woodpecker: {visible(_SECRETS.sub('...', line))}", file=sys.stderr)


def drop_stdout() -> None:
    """What is still buffered has no reader: the flush at exit must not complain."""
    with contextlib.suppress(OSError, ValueError):
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
