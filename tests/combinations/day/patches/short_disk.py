"""Makes every disk short, with steps of a few kilobytes, so that a day's messages hurry all freeing."""

from woodpecker.log.rules import disk_space

disk_space.STEPS, disk_space.LEAST_STEP_PARTS = 1 << 30, 8192
