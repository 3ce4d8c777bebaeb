"""A guide starts with an example."""

from __future__ import annotations

import re

import pytest

from tests.support.nodes import ROOT
from tests.support.sources.documents import FENCE, Page

PAGES = sorted(str(page.relative_to(ROOT)) for page in (ROOT / "docs").rglob("*.md"))
GUIDES = [
    *(name for name in PAGES if name.startswith(("docs/guides/", "docs/operating/"))),
    "p2p/cli/skills/p2pctl/SKILL.md",
]


@pytest.mark.parametrize("name", GUIDES)
def test_guide_starts_with_an_example(name: str) -> None:
    text = Page(name).text
    example = next(found for found in FENCE.finditer(text) if found[2] != "text")
    sections = re.findall(r"^## .*", text[: example.start()], re.MULTILINE)
    assert sections[1:] == [], "put an example in the introduction or in the first section"
