"""The operator's tools that work on a whole store: backup, repair and mirrors."""
