"""Shared subscriptions: their workers, their settings and their dead letters.

For a native worker, ``shared.py`` creates the queues through ``opening.py``, and has one
``worker.py`` for each partition, which remembers what it holds and what is not yet confirmed.
``prefetch.py`` gives credit according to the program's speed, and hands back messages that wait too
long. ``suspects.py`` runs a job alone if it may have crashed earlier workers, and tells the leader
so. The workers' frames travel on a Work stream, whose server side
(``streaming/node/queues/work_stream.py``) checks permissions and quotas.

``run`` is a layer on the public calls: ``runner.py`` extends and settles the messages of running
jobs, and ``blocking/runner.py`` drives it from threads. ``base/host/process_tree.py`` ties its child
processes to the worker's life. ``redrive.py`` reads a queue's dead letters, and asks the leaders to
reopen their originals.
"""
