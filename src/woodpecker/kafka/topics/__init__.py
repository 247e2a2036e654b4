"""What Kafka's clients see of a topic: its name, id, settings and replicas."""
