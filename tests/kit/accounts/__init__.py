"""Clients that move money and race for names with ``transact``, and the checker of their history.

Real processes (``tests/faults/accounts.py``) and the simulator (``run.py``) both use them.
"""
