"""Sends a checksum with every archive object, however small it is."""

from woodpecker.storage import cloud

cloud.CHECKED_BYTES = 0
