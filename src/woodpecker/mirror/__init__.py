"""The client that copies topics from Kafka or another Woodpecker, with their offsets."""
