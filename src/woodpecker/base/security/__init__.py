"""Secrets, logins and TLS, which the log's and the service's protocols share."""
