"""Work queues: delivery to workers, and what follows from their answers."""
