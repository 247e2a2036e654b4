"""A program with a ``Standalone``, which prints its host's id and then obeys its standard input.

Its arguments are the store's URL, and the options of ``Standalone`` as JSON.
"""

# ruff: noqa: T201  it talks to the test
import json
import os
import sys
import time

import woodpecker as wp
from woodpecker import blocking
from woodpecker.blocking.streaming import Standalone


def fork_a_child(service):
    """The child says what it gets from the service, and then outlives its parent."""
    if os.fork() == 0:
        try:
            service.connect()
        except wp.Closed as error:
            print(os.getpid(), error, flush=True)
        time.sleep(120)
        os._exit(0)


def main():
    with (
        blocking.connect(sys.argv[1]) as store,
        Standalone(store, **json.loads(sys.argv[2])) as service,
    ):
        print(service.host_pid, flush=True)
        for line in sys.stdin:
            match line.split():
                case ["fork"]:
                    fork_a_child(service)
                case ["send", payload]:
                    with (
                        service.connect() as client,
                        client.create_channel("orders", exist_ok=True).producer() as producer,
                    ):
                        producer.send(payload.encode())
                    print(service.host_pid, flush=True)


if __name__ == "__main__":
    main()
