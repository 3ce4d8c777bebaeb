"""MkDocs hooks that add the package's guide for coding agents and llms.txt to the site."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure import StructureItem
from mkdocs.structure.files import File, Files
from mkdocs.structure.nav import Navigation, Section
from mkdocs.structure.pages import Page

AGENT_GUIDE = Path(__file__).parents[2] / "p2p/cli/skills/p2pctl/SKILL.md"
NESTED_FENCE = re.compile(r"^ {4}```(\w*)\n(.*?)^ {4}```$", re.MULTILINE | re.DOTALL)


def on_files(files: Files, config: MkDocsConfig) -> None:
    files.append(File.generated(config, "guides/agents.md", abs_src_path=str(AGENT_GUIDE)))


def on_page_markdown(markdown: str, **_: object) -> str:
    """Turns a fenced block inside a list into an indented one, which is the form that Python-Markdown recognizes."""
    return NESTED_FENCE.sub(
        lambda found: textwrap.indent(f"\n    :::{found[1] or 'text'}\n{found[2]}", "    "), markdown
    )


def on_template_context(context: dict[str, Navigation], config: MkDocsConfig, **_: object) -> None:
    """Writes llms.txt (llmstxt.org), and each page's Markdown beside its HTML.

    This event is for the search page. It comes after the site's folder was emptied and the pages' titles were read.
    """
    menu, site = context["nav"], Path(config.site_dir)
    lines = [f"# {config.site_name}", "", f"> {config.site_description}", "", "## Start here", ""]
    for item in menu.items:
        if isinstance(item, Section):
            lines += ["", f"## {item.title}", ""]
        lines += [f"- [{page.title}]({page.file.src_uri})" for page in _pages(item)]
    (site / "llms.txt").write_text("\n".join([*lines, ""]), encoding="utf-8")
    for page in menu.pages:
        copy = site / page.file.src_uri
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(page.file.content_bytes)


def _pages(item: StructureItem) -> Iterator[Page]:
    if isinstance(item, Page):
        yield item
    elif isinstance(item, Section):
        for child in item.children:
            yield from _pages(child)
