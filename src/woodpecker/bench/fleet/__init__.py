"""The fleets of ``bench lasting``: whether a server keeps serving thousands of small clients.

``run.py`` starts the servers and the programs that play the clients, and samples both. ``plan.py``
says what such a program does. Ours are ``clients.py`` and ``native.py``, and the tests have others
with real Kafka clients. ``probes.py`` measures beside the fleet, and ``check.py`` compares all
messages afterwards.
"""
