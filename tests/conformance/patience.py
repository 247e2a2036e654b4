"""Opens buckets for tests that expect a definite answer to each single request."""

from woodpecker.log.storage.url import parse_store_url


def patient_settings(url, **options):
    """Give the first try the whole time limit.

    SeaweedFS delays racing writes by seconds. The callers of a store would repeat such a write, but
    these tests use the store directly.
    """
    return parse_store_url(url, first_timeout_ms=60_000, **options)
