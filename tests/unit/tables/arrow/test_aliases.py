"""Second names for nested fields that differ only in case."""

import pyarrow as pa

from woodpecker.tables.arrow.aliases import Aliases
from woodpecker.tables.arrow.notices import Notices


def test_a_free_name_is_added_at_any_depth():
    tags = pa.struct([(name, pa.int64()) for name in ("ETag", "etag", "ETAG_1")])
    schema = pa.schema({"by_key": pa.map_(pa.string(), pa.list_(pa.struct({"tags": tags})))})
    value = {"ETag": 1, "etag": 2, "ETAG_1": 3}

    def rows(one):
        found = [[("a", [])], None, [("b", None), ("c", [None, {"tags": None}, {"tags": one}])]]
        return [{"by_key": row} for row in found]

    batch = pa.RecordBatch.from_pylist(rows(value), schema)
    aliases = Aliases(schema, Notices("a table"))
    for first in range(3):
        result = aliases.add_to(batch.slice(first))
        result.validate(full=True)
        assert result.to_pylist() == rows(value | {"etag_2": 2})[first:]
