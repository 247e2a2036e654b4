"""A worker and a table, for the tests that use a server from another system or file system."""

WORKER = """
import pyarrow

import woodpecker as wp

with wp.blocking.streaming.connect("grpc://127.0.0.1:7300") as client:
    orders = client.open_channel("orders")

    # Each message goes to one worker, and comes back if that worker dies.
    with orders.subscribe("billing", shared=True) as jobs:

        def bill(message: wp.Message) -> None:
            print(message.payload)
            jobs.stop()  # a real worker does this on SIGTERM

        jobs.run(bill)

    print(pyarrow.table(orders.to_arrow()).num_rows)
"""
