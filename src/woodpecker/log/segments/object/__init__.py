"""Segments in an object store, with one object per block.

``link.py`` sends the PUTs. ``log/rules/window.py`` decides how many may be in flight, which is called
the window, and spreads the starts of a wide window's PUTs evenly. ``log/rules/hedging.py`` decides when
a slow one is sent again. The writer's queue grows with the window (``QueueGrowth`` in
``log/write/group_committer.py``), and readers size their read-ahead by the same rule
(``segments/read_ahead.py``). Both borrow their memory from the budget in ``base/host/memory.py``.
"""
