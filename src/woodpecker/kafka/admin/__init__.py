"""A client of Kafka's protocol, for administration and mirrors. It works with any broker."""
