"""The entry point of a member's journal process, which ``server/roles/journal_child.py`` starts."""

import os
import sys

import msgspec

from woodpecker.cli.common.child import serve_as_child
from woodpecker.server.roles.logstore import Service, make_settings


def _make(settings: bytes) -> Service:
    return Service(make_settings(msgspec.json.decode(settings), os.environ))


if __name__ == "__main__":
    # If its member is killed, the journal still syncs its data and deregisters.
    sys.exit(serve_as_child(_make, dies_with_parent=False))
