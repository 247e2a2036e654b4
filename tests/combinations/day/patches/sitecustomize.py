"""Runs the files of this folder that ``Day.patch`` has chosen, at the start of every process."""

import os
import runpy
from pathlib import Path

for name in os.environ["DAY_PATCHES"].split():
    runpy.run_path(str(Path(__file__).with_name(f"{name}.py")))
