"""Decodes Avro and JSON in Confluent's framing, with a schema registry. See docs/reference/schemas.md."""
