"""Turns saved measurements into Markdown, and puts that between the markers of a page."""

import re
from dataclasses import dataclass
from statistics import median

MISSING = "not measured"
MARKED = re.compile(r"(<!-- figures: ([a-z-]+) -->\n).*?(<!-- end -->)", re.DOTALL)
# A JVM on two cores needs about this long to compile Kafka's hot code.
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
    """Returns the median of each figure that all runs have, and the texts ``length`` and ``count``."""
    runs, settings = part["runs"], part["settings"]
    names = set.intersection(*map(set, runs))
    found = {name: Figure(median(run[name] for run in runs)) for name in names}
    length = count = f"{len(runs)} of {settings['seconds']:g} s"
    if settings.get("keep_bytes"):
        length += f", keeping {settings['keep_bytes'] / 1e9:.3g} GB"
    return found | {"seconds": settings["seconds"], "length": length, "count": count}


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

    @property
    def part(self):
        return f"{self.case}/anchor"

    def text(self, saved):
        if not {self.part, f"{self.case}/new"} <= saved.keys():
            return MISSING
        kafka, ours = medians(saved[self.part]), medians(saved[f"{self.case}/new"])
        text = f"{kafka[self.figure]}{self.unit}"
        if kafka["seconds"] >= KAFKA_WARM_S:
            return text
        if kafka[self.figure] > ours[self.figure]:
            return f"{text}, and perhaps more once it is warm"
        return "no fair figure, because Kafka was still warming up"


@dataclass(frozen=True)
class Table:
    """Each cell is a text or has figures. The caption stands below the table."""

    head: tuple
    rows: list
    caption: Cell | None = None

    @property
    def parts(self):
        cells = [cell for row in self.rows for cell in row if not isinstance(cell, str)]
        return list(dict.fromkeys(cell.part for cell in cells))

    def text(self, saved):
        def line(cells):
            texts = (cell if isinstance(cell, str) else cell.text(saved) for cell in cells)
            return "|" + "".join(f" {text} |" if text else " |" for text in texts)

        table = "\n".join([line(self.head), "|---" * len(self.head) + "|", *map(line, self.rows)])
        has_caption = self.caption and self.caption.part in saved
        captions = [self.caption.text(saved)] if has_caption else []
        return "\n\n".join([table, *captions, *([UNSETTLED_NOTE] if UNSETTLED in table else [])])


class Origin:
    """The sentence that names the version and the machine."""

    parts = ()

    def text(self, saved):
        if not saved:
            return "The figures have not been measured yet."
        origins = [part["origin"] for _, part in sorted(saved.items())]
        commits = sorted({one["commit"] for one in origins})
        return (
            "The figures are those of Woodpecker {version} ({commits}) on {cores} cores of one "
            "{processor} processor, with Python {python}."
        ).format(**origins[0], commits=", ".join(commits))


def redrawn(page, blocks, saved):
    """Returns the text of a page with the saved figures between its markers."""
    return MARKED.sub(lambda old: f"{old[1]}\n{blocks[old[2]].text(saved)}\n\n{old[3]}", page)
