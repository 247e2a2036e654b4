"""The records of feature level 5 that say where the removed messages of a channel end."""

from msgspec import structs
from tests.compatibility.golden.archive_samples import SLICE

from woodpecker.streaming.core.archive.records import ChangeArchives, Extension
from woodpecker.streaming.core.batch_meta import ExactCut, StreamColumn

CUT = ExactCut(before=21, offset=15, removed_end=(20, 3))
EXTENSION = Extension(7, 0, 21, 15, 21, (structs.replace(SLICE, end_index=3),))
COLUMNS = [
    StreamColumn(term=2, limit=90, low=5, vcid=7, body=CUT),
    StreamColumn(term=2, limit=90, low=5, body=ChangeArchives(extensions=(EXTENSION,))),
]
