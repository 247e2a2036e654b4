"""The documents keep what they say: links lead somewhere, commands exist, Python parses."""

import re
import subprocess
from pathlib import Path

import pytest
from tests.docs import pages

ROOT = Path(__file__).resolve().parents[2]
DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
SOURCES = ROOT / "src" / "woodpecker"
PATH = re.compile(r"`([\w/]+\.py|\w+(?:/\w+)+)`")
LINK = re.compile(r"\[[^\]]+\]\(([^)\s]+)\)")
FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def _anchors(text: str) -> set[str]:
    """GitHub's anchors of the headings."""
    titles = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_links_lead_somewhere(document: Path) -> None:
    text = document.read_text(encoding="utf-8")
    broken = []
    for link in LINK.findall(text):
        path, _, anchor = link.partition("#")
        if "://" in path:
            continue
        target = document.parent / path if path else document
        if not target.exists() or (
            anchor and anchor not in _anchors(target.read_text(encoding="utf-8"))
        ):
            broken.append(link)
    assert not broken


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_python_in_documents_parses(document: Path) -> None:
    for language, source in FENCE.findall(document.read_text(encoding="utf-8")):
        if language == "python":
            pages.parse(source, str(document))


def _missing_paths(text: str, package: Path = SOURCES) -> list[str]:
    """The paths in a text that begin neither at the package nor at a folder above it."""
    folders = [folder for folder in (package, *package.parents) if folder.is_relative_to(ROOT)]
    return [name for name in PATH.findall(text) if not any((f / name).exists() for f in folders)]


@pytest.mark.parametrize(("page", "least"), [("ARCHITECTURE.md", 35), ("CONTRIBUTING.md", 10)])
def test_the_files_that_a_page_for_contributors_names_are_there(page: str, least: int) -> None:
    text = (ROOT / page).read_text(encoding="utf-8")
    assert len(set(PATH.findall(text))) > least
    # Every port has a file of this name.
    assert set(_missing_paths(text)) <= {"base.py"}


def test_the_files_that_the_tours_name_are_there() -> None:
    missing = {package: _missing_paths(tour, package) for package, tour in pages.tours().items()}
    assert not {package: names for package, names in missing.items() if names}


def test_the_tours_that_the_architecture_lists_are_there() -> None:
    listed, tours = re.findall(r"`(.+?)`", _table("ARCHITECTURE.md", "feature")), pages.tours()
    assert listed
    assert not [name for name in listed if not PATH.search(tours[SOURCES / name])]


def test_every_folder_of_tests_is_explained() -> None:
    table = _table("CONTRIBUTING.md", "folder in `tests`")
    folders = {file.relative_to(ROOT).parts[1] for file in ROOT.glob("tests/*/**/test_*.py")}
    assert set(re.findall(r"^\| `(\w+)`", table, re.MULTILINE)) == folders


def _table(page: str, first_column: str) -> str:
    text = (ROOT / page).read_text(encoding="utf-8")
    return text.partition(f"\n| {first_column} |")[2].partition("\n\n")[0]


@pytest.mark.integration
def test_the_readmes_first_commands_are_targets_that_ci_runs() -> None:
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    language, first = FENCE.findall(readme)[0]
    commands = [line.partition("#")[0].strip() for line in first.splitlines()]
    assert (language, commands) == ("", ["make demo", "make test"])
    for command in commands:
        # the same words .ci/run looks for; make -n only says what it would do
        assert f"readme_command '{command}'" in (ROOT / ".ci" / "run").read_text(encoding="utf-8")
        subprocess.run(
            ["make", "-n", command.split()[1]], cwd=ROOT, check=True, stdout=subprocess.DEVNULL
        )


@pytest.mark.integration
@pytest.mark.parametrize("name", [".ci/run", ".ci/install", ".ci/get-servers"])
def test_scripts_are_valid_bash_and_executable(name: str) -> None:
    assert (ROOT / name).stat().st_mode & 0o111
    subprocess.run(["bash", "-n", ROOT / name], check=True)
