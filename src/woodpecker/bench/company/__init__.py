"""A cluster for a whole company: many members, and tenants with users, quotas and groups."""
