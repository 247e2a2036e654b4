"""A log's background work: sealing, trimming, paging and deleting."""
