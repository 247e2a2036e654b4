"""One finding. The console's API returns it as it is, so fields are never renamed or removed."""

import msgspec


class Need(msgspec.Struct, kw_only=True):
    """A problem or a notice for the operator. ``command`` fixes it or shows details."""

    level: str  # problem, notice
    text: str
    command: str
