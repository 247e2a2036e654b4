"""Broadcasts as models; see ``model.py``, and ``order.py`` for barriers."""
