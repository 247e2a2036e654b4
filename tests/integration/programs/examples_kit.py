"""Copies of the web examples for one test, as they are or moved to a server."""

from tests.docs.pages import ROOT, blocks


def copy_example(name, directory, addresses=(), arguments=""):
    """Return a copy whose data is in ``directory``.

    With ``addresses``, it has the manual's change of one line, and passes these further arguments.
    """
    text = (ROOT / "examples" / name).read_text().replace("/tmp/woodpecker-", f"{directory}/")
    if addresses:
        (change,) = blocks("docs/reference/choosing.md", "diff")
        old, new = (line[1:] for line in change.splitlines())
        assert text.count(old) == 1
        text = text.replace(old, new.replace('"127.0.0.1:7300"', f"{addresses!r}{arguments}"))
    copy = directory / "examples" / name
    copy.parent.mkdir(exist_ok=True)
    copy.write_text(text)
    return copy
