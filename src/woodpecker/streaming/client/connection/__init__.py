"""How a client finds the leader of each log, and keeps its requests and streams going there.

A client has up to two Consume streams for each log (``lanes.py``). Reads that have an end use the
second one, so that they do not delay live consumers.
"""
