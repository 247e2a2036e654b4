"""Work queues, which serve shared subscriptions and Kafka's share groups."""
