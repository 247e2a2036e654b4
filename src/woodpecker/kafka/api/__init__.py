"""The handlers of Kafka's requests, one file for each family of requests."""
