"""The values of the choice "backup"."""

from pathlib import Path

from tests.combinations.day.feature import Feature


class InDirectory(Feature):
    def back_up(self, day):
        """Back the store up, and return what names the backup to a restore."""
        day.shell.run("backup", str(day.directory / "backup"))
        return str(day.directory / "backup")


class InPlace(Feature):
    """The restored backup builds on an earlier one, which is pruned. The place is of the store's kind."""

    def prepare(self, day):
        self._url = None

    def disturb(self, day):
        if self._url is None:
            self._back_up(day)

    def back_up(self, day):
        assert len(self._back_up(day)["pruned"]["removed"]) == 1
        return self._url

    def _back_up(self, day):
        where = self._url or day.store.location(day, "backups").store
        self._url = where if "://" in where else Path(where).as_uri()
        return day.shell.json("backup", self._url, "--keep", "1")
