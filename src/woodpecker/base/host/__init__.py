"""What Woodpecker needs from the machine: files, file systems, permissions and programs."""
