"""What a log stores about Kafka's consumer groups and share groups."""
