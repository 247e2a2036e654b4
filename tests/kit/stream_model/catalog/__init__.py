"""Models of the catalog of channels. Part "stream-catalog"."""
