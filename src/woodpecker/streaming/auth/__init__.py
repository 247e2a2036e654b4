"""Authentication, authorization and the audit log of the streaming service."""
