"""Kafka's transactions on a node: their coordinators, their participants, and the requests between them."""
