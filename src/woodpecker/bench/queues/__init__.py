"""One producer and ten workers on a work queue of Woodpecker, NATS JetStream or Redis."""
