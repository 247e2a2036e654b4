"""Two workers on one work queue, under leaders that are replaced. Part "stream-queues"."""
