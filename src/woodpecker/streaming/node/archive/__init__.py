"""The leader's work on the archive: copying, expiring, merging, compacting and deleting.

``archiver.py`` schedules these steps:

1. ``portions.py`` notes the end of the log once a minute, or after every 24 MiB. The messages up to
   that point are due a minute later, or some seconds before they would leave the tail buffer
   (``streaming/core/archive/timing.py``).
2. A round (``rounds.py``) gathers up to 32 MiB from the tail buffer or the log (``scan.py``), and
   ``copying.py`` turns them into the entries of slices (``streaming/codec/slices.py``). It skips
   what has already expired. With many channels, portions and rounds are up to four times as large.
3. ``store.py`` writes the slices of many channels as one object and proves it [C920], while
   ``pipeline.py`` begins the next rounds. They append their records to the log in order, if
   ``streaming/core/archive/overlap.py`` accepts them. Those records add the slices to the fold
   (``streaming/core/tables/archive.py``). On a disk, a round leaves large payloads in the files of
   their segments, which ``linked_files.py`` links (``streaming/core/archive/linking.py``).
   ``resolving.py`` puts them back for every reader (``streaming/codec/links.py``).
4. ``starts.py`` raises the start of each channel whose oldest slices have expired by age or size
   (``streaming/core/archive/expiry.py``). The fold then drops those slices.
5. In another task, ``merging.py`` merges small slices, joins the oldest larger ones if the log has
   too many, rewrites objects that are half dead and releases linked files. ``merge_planner.py``
   finds that work (``streaming/core/archive/joining.py``), ``joining.py`` streams what is too large
   for memory, and ``purging.py`` rewrites a slice without its trimmed messages.
6. In a third task, ``compactor.py`` compacts the channels that are due
   (``streaming/core/archive/compaction.py``). One pass fills the key map
   (``streaming/core/archive/key_map.py``) and marks what is superseded
   (``streaming/core/archive/marks.py``). A second rewrites the slices that lose a message or are large.
   The policy for compaction and retention by size comes from the topic's settings
   (``streaming/core/channels/topic_policy.py``), and the coordinator writes it to the log of each
   partition (``streaming/coordinator/policies.py``). For a short ``max.compaction.lag.ms``,
   ``archiver.py`` starts a round and a compaction early.
7. In the same task, ``erasing.py`` removes the values whose keys have moved to another partition and
   were deleted there (``streaming/core/archive/moved_keys.py``). ``key_lists.py`` answers its
   questions in the other partitions.

``pace.py`` gives this work more of the event loop's time as its debt grows or an eviction nears
(``streaming/core/archive/pacing.py``). If copying still falls behind, ``slowing.py`` gives the
heaviest topics a rate, which is enforced like a quota (``streaming/core/archive/slowing.py``). A
log that has only ever had one channel is not copied, unless its policy needs slices. After a
trim, ``trimmed_segment.py`` has only the rest of one segment copied.
"""
