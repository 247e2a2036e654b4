"""Kafka's transactions: their coordinators, participants and records."""
