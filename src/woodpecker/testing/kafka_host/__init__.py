"""The child process in which test brokers run, out of reach of what a test patches.

``testing/kafka.py`` is only a handle. ``link.py`` starts one child for the test's process, and
sends it each call on a connection of its own. It uses no clock and no thread, so nothing that a
test patches can stop it.

In the child, ``main.py`` answers those calls, and ``options.py`` validates their options.
``broker.py`` runs each broker as a ``Standalone`` on a store in memory, behind a relay that keeps
the port and causes the faults. None of this is public.
"""
