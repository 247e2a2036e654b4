"""The client that copies topics from Kafka or another Woodpecker, with their offsets.

``woodpecker mirror`` speaks Kafka's protocol to the source (``source.py``, ``kafka/admin/routing.py``),
and the native protocol to this service.

1. ``copier.py`` lists the topics on both sides, and creates or changes ours. ``link.py`` compares
   the offsets of each partition, and ``core/rules.py`` decides whether its copy may continue.
2. ``pipeline.py`` fetches from each of the source's leaders, and ``core/batches.py`` picks the
   committed batches without opening them. Many writes are in flight at once. After any error, the
   partition goes back to step 1. A lasting problem stops only its topic (``stops.py``). After a
   hole that may have held a tombstone (``core/completeness.py``), ``contents.py`` compares the keys
   of both sides.
3. ``groups.py`` copies the offsets of groups.
4. ``survey.py`` gathers the facts about both clusters, from which ``core/readiness.py`` decides
   whether a topic is ready. The dry run, ``status`` and ``promotion.py`` all use that one check.
5. ``revert.py`` goes back to the source, as ``core/revert.py`` plans it. Only this module writes to
   the source.
"""
