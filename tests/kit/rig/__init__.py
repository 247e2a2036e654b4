"""The rig that strikes real processes with faults.

A scenario (``command``) is a function of a ``Run``. It starts a ``Cluster`` and a ``Load``, and
causes its fault. The load's clients write a ``History``, which ``checker`` compares with the
``Contents`` of the cluster. ``python -m tests.faults`` lists the scenarios.
"""
