"""Topics that hold a copy of another cluster's."""
