"""What needs an operator's attention, for ``status``, ``doctor`` and the console.

``survey.py`` collects the facts that the coordinator does not report. From those and the
coordinator's state, ``findings.py`` builds the one list of findings. The findings that follow from
that state alone are in ``attention.py``.
"""
