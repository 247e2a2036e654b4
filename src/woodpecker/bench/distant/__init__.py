"""A distant bucket for benchmarks, in two forms that share one description (``distance``).

- ``model``: a bucket on virtual time, for rates that the machine cannot carry. It replaces only the
  bucket, and CPU time does not count. Label its figures as those of the model.
- ``proxy``: a delay in front of a real S3 server, which other processes reach by URL.
"""
