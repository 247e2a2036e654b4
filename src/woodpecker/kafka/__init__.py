"""Serves Kafka clients from the channels of the streaming service."""
