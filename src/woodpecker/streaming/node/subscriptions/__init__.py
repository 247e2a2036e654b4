"""The ordinary subscriptions of the channels that one leader serves.

An ordinary subscription reads like any native consumer. Its client
(``streaming/client/subscriptions/partition.py``) tracks the acknowledgements and commits them once
a second.

1. ``requests.py`` decides on each attach, commit and reset by the rules of
   ``streaming/core/subscriptions/cursors.py``. If each block costs a request to the bucket, a
   periodic commit first waits up to a second for a block that is written anyway.
2. ``in_log.py`` writes the change as a record, and answers when that is durable. The subscription's
   row in the fold (``streaming/core/tables/subscriptions.py``) holds all that the next leader
   needs.
3. ``positions.py`` indexes the positions by channel, for retention and metrics.

Below feature level 5, each subscription was a cursor of the log. ``in_cursors.py`` reads those, and
``registry.py`` migrates them before it answers a request.
"""
