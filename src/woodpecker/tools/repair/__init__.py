"""Rebuilds old or lost metadata from the data, for ``woodpecker repair``.

``store.py`` runs the steps. ``adopting.py`` checks that the metadata is the intended one,
``finding.py`` finds the old logs, ``log_plan.py`` and ``log_options.py`` plan each one, and
``rebuilding.py`` builds its manifest. ``open_segments.py`` closes the segments that the other logs
still have on journals. What the repair cannot know goes on hold (``log_holds.py``),
and ``holds.py`` lists that for the operator.

A streaming service with old metadata is repaired in three steps:

1. Each change of topics or splits leaves a *stamp* in the bucket. ``streaming/metadata/stamps.py``
   stops the service if the metadata lacks one, or if a log reports an old manifest.
2. Once the logs are repaired, ``service_survey.py`` folds them.
   ``streaming/core/backup/repairing.py`` derives the splits and counters, and
   ``streaming/core/channels/recovering.py`` the topics.
3. ``broadcasts.py`` finds the lost broadcasts in the channels. ``service.py`` stores all those
   records, and lets the members resume.

``channel_replicas.py`` then lists the snapshots of channels again from their heads.

What no log shows, members note in the bucket (``streaming/metadata/notes.py``): whether logins are
demanded, which access is still valid, which topics are protected, Kafka's ids and the default
retention. The coordinator notes each topic's record (``streaming/coordinator/topic_notes.py``).
Before step 2, ``logins.py`` closes the service and takes removed access away again.
``service_evidence.py`` keeps a change that is under way from counting as damage.
"""
