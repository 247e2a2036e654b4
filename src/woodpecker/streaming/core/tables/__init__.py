"""The tables that make up a ``Fold``, with a module for each subject.

To add a table:

1. Subclass ``Table`` in its subject's module, with a method for each kind of batch that changes it.
   Its ``vcid_of`` says where each row goes when the log is split.
2. Give ``Fold`` a field for it, and call those methods from ``Fold.apply``.
3. Describe its stored form in ``codec/checkpoint.py``, under a new format version. A row that is a
   ``Struct`` with ``array_like=True`` is stored as it is declared, so its fields are a format.

Copying, comparing, checkpointing and splitting then work without further code.
"""
