"""The results file has a line of JSON for each draw, each verdict and each mark as harmless."""

import json

from tests.mutation.mutants import Mutant


class Results:
    def __init__(self, path):
        self.path, self.draws, self.verdicts, self.harmless = path, {}, {}, {}
        for number, line in enumerate(path.read_text().splitlines() if path.exists() else [], 1):
            try:
                self._take(json.loads(line))
            except ValueError, KeyError, TypeError:
                raise SystemExit(f"Line {number} of {path} is damaged. Fix or delete it.") from None

    def _take(self, entry):
        if "draw" in entry:
            mutants = [Mutant(**one) for one in entry["mutants"]]
            self.draws[entry["draw"]] = entry | {"mutants": mutants}
        elif "harmless" in entry:
            self.harmless[entry["id"]] = entry["harmless"]
        else:
            self.verdicts[entry["id"]] = entry["verdict"], entry["reason"]

    def add(self, **entry):
        self._take(entry)
        self.path.parent.mkdir(parents=True, exist_ok=True)
        with self.path.open("a") as file:
            file.write(json.dumps(entry) + "\n")

    def drawn(self):
        return {one.id: one for draw in self.draws.values() for one in draw["mutants"]}

    def state(self, mutant_id):
        if mutant_id in self.harmless:
            return "harmless", self.harmless[mutant_id]
        return self.verdicts.get(mutant_id, ("undecided", "it has not run yet"))

    def undecided(self, name):
        return [one for one in self.draws[name]["mutants"] if self.state(one.id)[0] == "undecided"]

    def mark_harmless(self, mutant_id, reason):
        if self.state(mutant_id)[0] not in ("survived", "harmless"):
            raise SystemExit(f"{mutant_id} is not a survivor in {self.path}.")
        if not reason.strip():
            raise SystemExit("Say why the mutant is harmless.")
        self.add(id=mutant_id, harmless=reason)

    def report(self, name):
        draw, lines = self.draws[name], []
        counts = dict.fromkeys(("caught", "harmless", "survived", "undecided"), 0)
        for wanted in counts:
            for one in draw["mutants"]:
                state, reason = self.state(one.id)
                if state == wanted:
                    counts[state] += 1
                    lines += [f"{state} {one.id} ({one.area}): {reason}", one.diff(), ""]
        caught, harmful = counts["caught"], counts["caught"] + counts["survived"]
        totals = ", ".join(f"{count} {state}" for state, count in counts.items())
        lines.append(f"Draw {name}, seed {draw['seed']}: {totals}.")
        for kind, total in (("all", harmful + counts["harmless"]), ("harmful", harmful)):
            if total:
                lines.append(f"Caught, of {kind} mutants: {caught}/{total} ({caught / total:.0%})")
        return "\n".join(lines)
