"""Applies the manual's table for sizing to a fleet."""

import re
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/sizing.md"


def rows():
    """Returns the numbers in each row of the table, of which the first is the rate to plan with."""
    table = PAGE.read_text(encoding="utf-8").split("\n\n")[2]
    cells = (line.strip("| ").split(" | ", 1) for line in table.splitlines()[2:])
    return {
        name: [int(number.replace(",", "")) for number in re.findall(r"\d[\d,]*", rest)]
        for name, rest in cells
    }


def predicted_cores(fleet):
    table = rows()
    megabytes = fleet.rate * fleet.size_bytes / 1e6
    requests = min(fleet.rate, fleet.producers * table["Producers' requests"][2])
    batches = min(fleet.rate, fleet.producers * fleet.partitions * table["Batches"][1])
    new_clients = fleet.producers / fleet.life_s if fleet.life_s else 0
    with_tls = int(fleet.tls)
    return (
        max(megabytes / table["Megabytes written"][0], fleet.rate / table["Messages written"][0])
        + megabytes * (fleet.groups - 1) / table["Megabytes read by further groups"][0]
        + requests / table["Producers' requests"][with_tls]
        + batches / table["Batches"][0]
        + (fleet.groups * fleet.members + fleet.idle) / table["Consumers"][with_tls]
        + new_clients / table["New clients"][with_tls]
        + float(re.search(r"Add ([\d.]+) for the work", PAGE.read_text(encoding="utf-8"))[1])
    )
