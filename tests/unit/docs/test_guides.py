"""A guide starts with an example."""

from __future__ import annotations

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
    assert len(text[: example.start()].split()) <= 80, "write a title and one or two sentences before the example"
