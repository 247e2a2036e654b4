"""Rebuilds old or lost metadata from the data, for ``woodpecker repair``.

A streaming service with old metadata is repaired in three steps:

1. Each change of topics or splits leaves a *stamp* in the bucket. ``streaming/metadata/stamps.py``
   stops the service if the metadata lacks one, or if a log reports an old manifest.
2. Once the logs are repaired, ``service_survey.py`` folds them.
   ``streaming/core/backup/repairing.py`` derives the splits and counters, and
   ``streaming/core/channels/recovering.py`` the topics.
3. ``service.py`` stores those records, and lets the members resume.
"""
