"""Who may do what and how much: users, grants, ACLs, quotas and the audit trail."""
