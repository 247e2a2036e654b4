"""Builds the manual as a site with Zensical. Run it with ``make docs``.

The pages are written for GitHub and link to files all over the repository, while Zensical reads one
folder. So this copies the pages there, with the files that they link to. The navigation is the
table of pages in README.md.
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LINK = re.compile(r"(?<=\]\()[^)\s#:]+(?=[#)])")
NAMED_LINK = re.compile(r"\[([^\]]+)\]\(([^)]+)\)")
IMAGES = (".png", ".svg")
LANGUAGES = {".py": "python", ".js": "javascript", ".json": "json", ".proto": "protobuf"}
SETTINGS = """
site_name: Woodpecker
docs_dir: pages
site_dir: html
use_directory_urls: false
theme:
  font: false  # it would be loaded from Google
  features: [navigation.sections, navigation.footer, content.code.copy, search.highlight]
markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.magiclink
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # as on GitHub
"""


def navigation(readme: str) -> list[dict[str, object]]:
    """Turn the table of pages into the guides, followed by the reference of each subject."""
    table = readme.partition("\n## Manual\n")[2]
    _, *rows = (line.split("|")[1:-1] for line in table.splitlines() if line.startswith("| "))

    def pages(cell: str) -> list[dict[str, str]]:
        return [{title: path} for title, path in NAMED_LINK.findall(cell)]

    return [
        {"Overview": "README.md"},
        {"Guides": [page for _, guides, _ in rows for page in pages(guides)]},
        {"Reference": [{subject.strip(): pages(reference)} for subject, _, reference in rows]},
    ]


def listing(root: Path, target: Path) -> str:
    """Return a page that shows a file, or the files of a folder. Browsers would download them."""
    parts = ["---\nsearch:\n  exclude: true\n---", f"# {target.relative_to(root)}"]
    for file in sorted(target.iterdir()) if target.is_dir() else [target]:
        if file != target:
            parts.append(f"## {file.name}")
        text = file.read_text(encoding="utf-8")
        parts.append(f"````{LANGUAGES.get(file.suffix, 'text')}\n{text.rstrip()}\n````")
    return "\n\n".join(parts) + "\n"


def copy_page(root: Path, page: Path, pages: Path) -> None:
    def write(source: Path, data: bytes, suffix: str = "") -> None:
        copy = pages / f"{source.relative_to(root)}{suffix}"
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(data)

    def follow(link: re.Match[str]) -> str:
        target = (page.parent / link[0]).resolve()
        if not target.exists():
            sys.exit(f"{page.relative_to(root)} links to {link[0]}, which does not exist")
        if target.suffix == ".md":
            return link[0]
        if target.suffix in IMAGES:
            write(target, target.read_bytes())
            return link[0]
        write(target, listing(root, target).encode(), ".md")
        return f"{link[0].rstrip('/')}.md"

    write(page, LINK.sub(follow, page.read_text(encoding="utf-8")).encode())


def build(root: Path, directory: Path) -> int:
    """Write the site to ``directory/html``, and return Zensical's exit code."""
    shutil.rmtree(directory, ignore_errors=True)
    for page in [*root.glob("*.md"), *root.glob("*/README.md"), *root.glob("docs/**/*.md")]:
        copy_page(root, page, directory / "pages")
    nav = json.dumps(navigation((root / "README.md").read_text(encoding="utf-8")))
    (directory / "mkdocs.yml").write_text(f"{SETTINGS}nav: {nav}\n", encoding="utf-8")
    # In strict mode, a link to a missing page or heading fails the build.
    argv = [sys.executable, "-m", "zensical", "build", "--strict"]
    return subprocess.run(argv, cwd=directory, check=False).returncode


if __name__ == "__main__":
    sys.exit(build(ROOT, ROOT / "build" / "site"))
