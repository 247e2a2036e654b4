"""The console: pages for people, and the JSON below /api/v1 that they and scripts read.

1. ``server/http.py`` takes the request in a thread of its own, so that health checks are always
   answered. With ``--http-tls on``, ``server/http_tls.py`` does the handshake in that thread.
   ``origin_check.py`` and ``login.py`` decide whether to accept it.
2. ``routes.py`` is the table of ``/api/v1``, from which ``make openapi`` writes
   ``docs/openapi.json``. The handlers run in the event loop and use the same clients as any
   program.
3. The pages in ``static`` are ES modules that call these routes. They need no build step, and their
   URLs are relative, so a proxy can add a path prefix.

``search.py`` searches partitions one after another, with a budget for each request and a position
to resume from. ``slow_reads.py`` limits the wait for messages, and names the quotas that may have
caused it. The console shares ``server/findings`` with ``status`` and ``doctor``, and
``log/rules/durability.py`` has their rule of durability. ``history.py`` keeps the samples for the
graphs, which come from the coordinator's memory.
"""
