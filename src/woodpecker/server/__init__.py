"""Server processes: one file for each role that a process can have.

``pauses.py`` measures the lag of the event loop, and collects garbage by the clock. The batches in
the tail buffer are not tracked by the collector, so they must never be part of a reference cycle.
"""
