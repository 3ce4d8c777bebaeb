"""The manual stays short enough to read. Words are counted as by `wc -w`, and generated text does not count."""

from __future__ import annotations

import re

import pytest

from tests.support.nodes import ROOT
from tests.support.sources.documents import FENCE, Page

PAGES = sorted(str(page.relative_to(ROOT)) for page in (ROOT / "docs").rglob("*.md"))
FOR_CONTRIBUTORS = ("docs/architecture.md", "docs/testing.md", "docs/lab.md", "docs/internals/", "docs/decisions/")
GENERATED = {f"docs/reference/{name}.md" for name in ("alerts", "cli", "events", "http-api", "python", "settings")}
GENERATED_PART = re.compile(r"<!-- ([\w-]+):begin -->.*?<!-- \1:end -->", re.DOTALL)
GUIDES = [
    *(name for name in PAGES if name.startswith(("docs/guides/", "docs/operating/"))),
    "p2p/cli/skills/p2pctl/SKILL.md",
]


def words(name: str) -> int:
    return 0 if name in GENERATED else len(GENERATED_PART.sub("", Page(name).text).split())


def test_pages_for_users_have_at_most_45_000_words() -> None:
    assert sum(words(name) for name in PAGES if not name.startswith(FOR_CONTRIBUTORS)) <= 45_000


def test_pages_for_contributors_have_at_most_21_500_words() -> None:
    assert sum(words(name) for name in PAGES if name.startswith(FOR_CONTRIBUTORS)) <= 21_500


@pytest.mark.parametrize("name", ["README.md", *GUIDES])
def test_guide_has_at_most_700_words(name: str) -> None:
    assert words(name) <= 700


@pytest.mark.parametrize("name", GUIDES)
def test_guide_starts_with_an_example(name: str) -> None:
    text = Page(name).text
    example = next(found for found in FENCE.finditer(text) if found[2] != "text")
    assert len(text[: example.start()].split()) <= 80, "write a title and one or two sentences before the example"
