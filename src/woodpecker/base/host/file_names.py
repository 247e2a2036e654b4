"""Keeps names apart on file systems that ignore case, as those of macOS and Windows do."""

import base64
import re
import sys
from pathlib import Path

# No name of a log, channel or cursor contains this character.
SEPARATOR = "^"
# Windows takes these for a hidden stream of another file, or for a device.
_SPECIAL_ON_WINDOWS = re.compile(r".*:|(con|prn|aux|nul|com\d|lpt\d)(\.|$)", re.IGNORECASE)


def mark_case(name: str) -> str:
    """Append the positions of the capitals, so that spellings of a name differ in more than case."""
    bits = sum(1 << at for at, letter in enumerate(name) if letter.isupper())
    # In base 32, the mark of the longest name still fits into a file name.
    mark = base64.b32encode(bits.to_bytes((bits.bit_length() + 7) // 8, "little"))
    return name + SEPARATOR + mark.decode().rstrip("=").lower()


def unmark_case(file_name: str) -> str:
    """Undo ``mark_case``, even if the file system has changed the case. Other names stay as they are."""
    if SEPARATOR not in file_name:
        return file_name
    lower, _, mark = file_name.lower().rpartition(SEPARATOR)
    try:
        raw = base64.b32decode(mark + "=" * (-len(mark) % 8), casefold=True)
    except ValueError:
        return file_name
    bits = int.from_bytes(raw, "little")
    return "".join(letter.upper() if bits >> at & 1 else letter for at, letter in enumerate(lower))


def ignores_case(directory: str) -> bool:
    """Return whether an existing directory is also found under another spelling of its name."""
    real = Path(directory).resolve()
    other = real.name.swapcase()
    return other != real.name and real.with_name(other).exists()


def new_file_for(directory: Path, name: str, suffix: str) -> Path:
    """Return a path for a name that has no file in ``directory`` yet. It is plain where possible."""
    plain = directory / (name + suffix)
    is_special = sys.platform == "win32" and _SPECIAL_ON_WINDOWS.match(name)
    return _substitute(directory, name, suffix) if is_special or plain.exists() else plain


def file_for(directory: Path, name: str, suffix: str) -> Path:
    """Find the file that ``new_file_for`` chose, on this or any other system."""
    substitute = _substitute(directory, name, suffix)
    return substitute if substitute.exists() else directory / (name + suffix)


def _substitute(directory: Path, name: str, suffix: str) -> Path:
    return directory / (SEPARATOR + mark_case(name).replace(":", ",") + suffix)
