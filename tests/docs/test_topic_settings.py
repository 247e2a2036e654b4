"""The table of topic settings in docs/reference/from-kafka.md is the table that the server uses."""

import re

from tests.docs.pages import ROOT

from woodpecker.kafka.topics.topic_settings import SETTINGS


def test_the_manual_gives_every_setting_once_with_its_effect():
    page = (ROOT / "docs/reference/from-kafka.md").read_text(encoding="utf-8")
    section = page.partition("\n## Topic settings\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (`.*?) \| (.*?) \|", section, re.MULTILINE)
    listed = [(name, effect) for names, effect in rows for name in re.findall("`(.*?)`", names)]
    assert sorted(listed) == sorted((name, one.effect) for name, one in SETTINGS.items())
