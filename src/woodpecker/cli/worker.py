"""The entry point of a worker's process, which ``server/roles/workers.py`` starts."""

import sys

from woodpecker.cli.common.child import serve_as_child
from woodpecker.server.roles.streaming_process import StreamingProcess
from woodpecker.server.roles.workers import decode_settings

if __name__ == "__main__":
    # A worker without its supervisor would keep the ports and the logs that the next start needs.
    sys.exit(
        serve_as_child(lambda line: StreamingProcess(decode_settings(line)), dies_with_parent=True)
    )
