"""Serves Kafka clients from the channels of the streaming service.

ARCHITECTURE.md follows a Produce and a Fetch request through this package.

``server.py`` accepts clients, and ``dispatch.py`` passes each request to its handler in ``api``. The
handlers call the classes of ``backend``, which work on this process's streaming node. ``assembly.py``
builds those classes, and ``context.py`` holds them. ``wire`` has the messages, and ``admin`` is the client
that the commands and the console use.

A connection starts one request at a time and responds in order. A handler that has made its last
change and only waits for the store calls ``session.free_connection``, so that the requests behind
it can share its PUT or its proof of ownership. Commits of offsets do that, and so do the requests
that only read. Administrative changes do so if their order cannot matter (``connection/running_changes.py``).
If a heartbeat still has to wait behind a slow request, ``group_coordinator/held_heartbeats.py`` keeps its member's
session from ending. With TLS, ``connection/tls_stream.py`` decrypts for the connection. ``connection/request_shares.py``
limits what all connections hold together.

A Fetch decodes and reads only the partitions that have changed since the connection last asked. For
the others, ``fetch/idle_partitions.py`` has cached the encoded response, also for whole topics. It keeps
those, and the permissions, until the rules of access or the login change. ``backend/catch_up.py`` keeps the
lagging partitions of a consumer close together, so that they share what is read.

While a log is between two leaders, Metadata waits for the next one (``api/topics.py``), and idle consumers
wait for the end of the move (``fetch/empty_answer.py``).

Some versions of requests name topics by id. ``api/topics_by_id.py`` finds those topics.
"""
