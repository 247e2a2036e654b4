"""The suites that every adapter of a port must pass.

- A bucket (``log/storage/base.py``) has ``object_store.ObjectStoreSuite``.
- Records with compare-and-swap (``log/metadata/base.py``) have ``metadata_store.MetadataStoreSuite``.
- A place for open segments (``log/segments/base.py``) has ``segment_store.SegmentStoreSuite``.

To add a back end to Woodpecker:

1. Read the port's docstring, which is the contract.
2. Write your adapter next to the existing ones.
3. Run the suite. It needs a fixture ``open_store`` that reopens the store as another process would.
4. Make ``app/client.py`` select the adapter.
5. Add it to ``tests/integration/stores/test_whole_life.py`` and to docs/reference/stores.md.
"""
