"""Object stores: one port (base.py) and its adapters.

Every request to a bucket goes through ``cloud_policy.py``, which limits its time, pauses between
tries, and holds requests back while the bucket throttles (``log/rules/request_limits.py``).
"""
