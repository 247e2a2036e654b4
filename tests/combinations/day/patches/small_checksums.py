"""Sends a checksum with every archive object, however small it is."""

from woodpecker.log.storage import cloud

cloud.CHECKED_BYTES = 0
