"""Compares the CPU time that the manual's sizing predicts with that of three fleets.

    python -m benchmarks.sizing

The table's rates were derived from other fleets. Keep it so, or this comparison proves nothing.
It takes six minutes, and ends with 1 if a prediction is off by more than 30%.
"""

import json
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.sizing.rates import predicted_cores

from woodpecker.bench.fleet.plan import Fleet

FLEETS = (
    "producers=50 rate=5000 size=1000 partitions=12 groups=2 idle=100",
    "producers=300 rate=600 size=400 partitions=100 groups=1 idle=400 tls=true warm-up=20",
    "producers=30 rate=4000 size=4000 partitions=48 groups=3 life=5",
)
TOLERANCE = 0.3


def measured_cores(settings):
    """Returns the cores of the last third, in which archiving runs too."""
    with TemporaryDirectory() as folder:
        results = Path(folder) / "run.json"
        flags = [f"--{one}" for one in (*settings, "seconds=90", "every=10", f"json={results}")]
        command = [sys.executable, "-m", "benchmarks.fleet", "ordinary", "--no-check", *flags]
        subprocess.run(command, stdout=sys.stderr, check=True)
        rows = json.loads(results.read_text())["rows"]
    return next(row["figures"]["cores"] for row in rows if row["name"].endswith("last third"))


def main():
    errors = []
    for line in FLEETS:
        predicted = predicted_cores(Fleet().changed(line.split()))
        measured = measured_cores(line.split())
        errors.append(predicted / measured - 1)
        print(
            f"predicted {predicted:.2f}, measured {measured:.2f} cores ({errors[-1]:+.0%}): {line}"
        )
    return int(max(map(abs, errors)) > TOLERANCE)


if __name__ == "__main__":
    sys.exit(main())
