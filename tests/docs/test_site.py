"""``make docs`` shows linked files, and fails on a broken link. CI builds the real manual with it."""

import re

import pytest
from tests.docs import build_site, pages

README = (
    "# Home\n\n## Manual\n\n| | | |\n|---|---|---|\n| Logs | [A](docs/a.md) | [B](docs/a.md) |\n"
)


def build(root, link):
    (root / "docs").mkdir()
    (root / "README.md").write_text(README)
    (root / "example.py").write_text("print('pecking')\n")
    (root / "docs" / "a.md").write_text(f"# A\n\n## Mode `file`: a disk\n\nSee [this]({link}).\n")
    return build_site.build(root, root / "site")


def test_every_page_is_in_the_navigation():
    nav = build_site.navigation((pages.ROOT / "README.md").read_text(encoding="utf-8"))
    listed = set(re.findall(r"[\w/-]+\.md", str(nav)))
    assert listed == {str(page.relative_to(pages.ROOT)) for page in pages.PAGES}


@pytest.mark.integration
def test_a_file_outside_the_manual_gets_a_page(tmp_path):
    assert build(tmp_path, "../example.py") == 0
    assert "../example.py.html" in (tmp_path / "site/html/docs/a.html").read_text()
    assert "pecking" in (tmp_path / "site/html/example.py.html").read_text()


@pytest.mark.integration
def test_a_link_to_a_missing_heading_fails_the_build(tmp_path):
    assert build(tmp_path, "../README.md#no-such-heading") != 0


@pytest.mark.parametrize("link", ["b.md", "../missing.py", "missing.png"])
def test_a_link_to_a_missing_file_fails_the_build(tmp_path, link):
    with pytest.raises(SystemExit, match="does not exist"):
        build(tmp_path, link)
