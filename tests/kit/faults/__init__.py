"""Faults on real processes and real stores: kills, pauses, fights and outages, with a verifier.

``python -m tests.kit.faults --help`` lists the runs.
"""
