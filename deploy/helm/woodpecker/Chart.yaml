apiVersion: v2
name: woodpecker
description: A Kafka-compatible streaming service on object storage
version: 0.8.0-dev.0
appVersion: "0.8.0.dev0"
