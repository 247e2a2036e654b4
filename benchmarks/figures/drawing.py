"""Turns saved measurements into Markdown, and puts that between the markers of a page.

A ``Section`` and an ``Extra`` column stay out of the pages until one of their parts has been
measured. So a table can be added long before a machine is free to measure it.
"""

import re
from dataclasses import dataclass
from statistics import median

MISSING = "not measured"
MARKED = re.compile(r"(<!-- figures: ([a-z-]+) -->\n).*?(<!-- end -->)", re.DOTALL)
# A JVM on two cores needs about this long to compile Kafka's hot code. A shorter run counts as warm
# only if it began with a warm-up in which the rate stopped rising.
KAFKA_WARM_S = 120
UNSETTLED = "†"
UNSETTLED_NOTE = (
    f"{UNSETTLED} At least one run had not reached a steady state, for example because its rate "
    "still fell or its archive was behind. A longer run may be slower."
)


class Figure(float):
    """A number that is printed with no more digits than a measurement deserves."""

    def __format__(self, spec):
        if spec:
            return format(float(self), spec)
        if self < 9.95:
            return f"{self:.{2 if self < 0.995 else 1}f}"
        return f"{float(f'{self:.3g}') if self >= 1000 else self:,.0f}"


def medians(part):
    """Returns the median of each figure that all runs have, the settings, and ``rounds``.

    Runs that last a given time also get the texts ``length`` and ``count``.
    """
    runs, settings = part["runs"], part["settings"]
    names = set.intersection(*map(set, runs))
    found = {name: Figure(median(run[name] for run in runs)) for name in names}
    found |= {**settings, "rounds": len(runs)}
    if "seconds" not in settings:
        return found
    length = count = f"{len(runs)} of {settings['seconds']:g} s"
    if settings.get("keep_bytes"):
        length += f", keeping {settings['keep_bytes'] / 1e9:.3g} GB"
    return found | {"length": length, "count": count}


@dataclass(frozen=True)
class Cell:
    """A template with the figures of one part. A ``judged`` one is marked if a run had a note."""

    part: str
    template: str
    judged: bool = False

    def text(self, saved):
        if self.part not in saved:
            return MISSING
        part = saved[self.part]
        mark = f" {UNSETTLED}" if self.judged and part["notes"] else ""
        return self.template.format_map(medians(part)) + mark


@dataclass(frozen=True)
class KafkaCell:
    """Kafka's rate in a lasting case. If it was still cold, it counts only where it has won."""

    case: str
    figure: str
    unit: str
    system: str = "anchor"

    @property
    def part(self):
        return f"{self.case}/{self.system}"

    def text(self, saved):
        if not {self.part, f"{self.case}/new"} <= saved.keys():
            return MISSING
        kafka, ours = medians(saved[self.part]), medians(saved[f"{self.case}/new"])
        text = Cell(self.part, f"{{{self.figure}}}{self.unit}", judged=True).text(saved)
        is_warm = all(run.get("is_warm") for run in saved[self.part]["runs"])
        if is_warm or kafka["seconds"] >= KAFKA_WARM_S:
            return text
        if kafka[self.figure] > ours[self.figure]:
            return f"{text}, and perhaps more once it is warm"
        return "no fair figure, because Kafka was still warming up"


class Extra(str):
    """The head of a column that is left out while none of its cells has been measured."""

    __slots__ = ()


def parts_of(cells):
    return list(dict.fromkeys(cell.part for cell in cells if not isinstance(cell, str)))


@dataclass(frozen=True)
class Table:
    """Each cell is a text or has figures. The caption stands below the table."""

    head: tuple
    rows: list
    caption: Cell | None = None

    @property
    def parts(self):
        return parts_of(cell for row in self.rows for cell in row)

    def text(self, saved):
        def line(cells):
            texts = (cell if isinstance(cell, str) else cell.text(saved) for cell in cells)
            return "|" + "".join(f" {text} |" if text else " |" for text in texts)

        columns = [
            column
            for column in zip(self.head, *self.rows, strict=True)
            if not isinstance(column[0], Extra) or saved.keys() & parts_of(column)
        ]
        head, *rows = zip(*columns, strict=True)
        table = "\n".join([line(head), "|---" * len(head) + "|", *map(line, rows)])
        has_caption = self.caption and self.caption.part in saved
        captions = [self.caption.text(saved)] if has_caption else []
        return "\n\n".join([table, *captions, *([UNSETTLED_NOTE] if UNSETTLED in table else [])])


class Section:
    """A heading with its paragraphs and tables, all left out while nothing has been measured."""

    def __init__(self, heading, *pieces):
        self.pieces = (f"## {heading}", *pieces)
        self.rows = [row for piece in pieces if isinstance(piece, Table) for row in piece.rows]
        self.parts = parts_of(cell for row in self.rows for cell in row)

    def text(self, saved):
        if not saved.keys() & self.parts:
            return ""
        texts = (piece if isinstance(piece, str) else piece.text(saved) for piece in self.pieces)
        return "\n\n".join(texts)


class Origin:
    """The sentences that name the versions and the machine."""

    parts = ()

    def text(self, saved):
        if not saved:
            return "The figures have not been measured yet."
        origins = [part["origin"] for _, part in sorted(saved.items())]
        commits = sorted({one["commit"] for one in origins})
        return (
            "The figures are those of Woodpecker {version} ({commits}) on {cores} cores of one "
            "{processor} processor, with Python {python}. They are compared with Kafka {kafka} and "
            "Pulsar {pulsar}."
        ).format(**origins[0], commits=", ".join(commits))


def redrawn(page, blocks, saved):
    """Returns the text of a page with the saved figures between its markers."""

    def block(old):
        text = blocks[old[2]].text(saved)
        return f"{old[1]}\n{text}\n\n{old[3]}" if text else old[1] + old[3]

    return MARKED.sub(block, page)
