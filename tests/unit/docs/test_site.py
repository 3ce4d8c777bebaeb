"""The documentation builds in strict mode, its links resolve, and its generated pages are up to date."""

from __future__ import annotations

import functools
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from bench.pictures_diagrams import DIAGRAMS
from p2p.api.app import routes
from p2p.api.server.openapi import declared
from p2p.features.on_node import ROUTES
from p2p.features.slurm.commands.options import SBATCH, SRUN
from p2p.features.slurm.in_job.getopt import ValueRule
from tests.support.nodes import ROOT
from tests.support.patience import HUNG
from tests.support.sources.documents import Page

SITE = sorted(str(page.relative_to(ROOT)) for page in (ROOT / "docs").rglob("*.md"))
MANUAL = ["README.md", "CONTRIBUTING.md", "SECURITY.md", "p2p/cli/skills/p2pctl/SKILL.md", *SITE]
PAGES = [*MANUAL, "CHANGELOG.md", "CHANGELOG-0.1-0.4.md"]  # the changelogs also name what was removed
LINK = re.compile(r"\]\((?!https?://|mailto:)([^)#\s]*)(?:#([^)\s]*))?\)")
IMPORT = re.compile(r"from ((?:p2p|coordination|config|scripts|app)\b[\w.]*) import (\w+(?:, \w+)*)")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The built site. A warning fails the build."""
    folder = tmp_path_factory.mktemp("site")
    environment = {**os.environ, "NO_MKDOCS_2_WARNING": "1"}
    done = subprocess.run(
        [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(folder)],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        timeout=10 * HUNG,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return folder


@pytest.mark.system
def test_the_site_loads_nothing_from_other_hosts(site: Path) -> None:
    assert "https://" not in _loads(site / "index.html") + _loads(site / "search.html")


@pytest.mark.system
def test_no_block_is_shown_as_running_text(site: Path) -> None:
    """Unlike GitHub, Python-Markdown does not recognize an indented fence."""
    for page in site.rglob("*.html"):
        assert not re.search(r"<code>(bash|python|yaml|console|text|json)\n", page.read_text(encoding="utf-8")), page


@pytest.mark.system
def test_llms_txt_leads_to_the_markdown_of_every_page(site: Path) -> None:
    sources = {name.removeprefix("docs/"): name for name in SITE} | {
        "guides/agents.md": "p2p/cli/skills/p2pctl/SKILL.md"
    }
    listed = [target for target, _ in LINK.findall((site / "llms.txt").read_text(encoding="utf-8"))]
    assert sorted(listed) == sorted(sources)
    for served, source in sources.items():
        assert (site / served).read_bytes() == (ROOT / source).read_bytes()


def _loads(page: Path) -> str:
    """The URLs that a browser loads automatically for a page."""
    found = re.findall(r'<(?:script|link|img)[^>]*(?:src|href)="([^"]+)"', page.read_text(encoding="utf-8"))
    assert found
    return " ".join(found)


@pytest.mark.parametrize("name", PAGES)
def test_links_resolve(name: str) -> None:
    """mkdocs checks only the links between pages in docs/."""
    page = ROOT / name
    for target, anchor in LINK.findall(page.read_text(encoding="utf-8")):
        there = page.parent / target if target else page
        assert there.exists(), f"{name} links to {target}"
        assert not anchor or anchor in _anchors(there), f"{name} links to {target}#{anchor}"


@functools.cache
def _anchors(page: Path) -> set[str]:
    """The anchors of a page's headings, as GitHub and mkdocs generate them."""
    headings = re.findall(r"^#+ +(.*)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[-\s]+", "-", re.sub(r"[^\w\s-]", "", heading).strip().lower()) for heading in headings}


def test_every_page_is_in_the_menu() -> None:
    menu = (ROOT / "mkdocs.yml").read_text(encoding="utf-8")
    for name in SITE:
        assert name.removeprefix("docs/") in menu, f"{name} is in no menu"


def test_every_picture_is_shown() -> None:
    text = "".join(Page(name).text for name in PAGES)
    assert not [file.name for file in (ROOT / "docs/images").iterdir() if f"images/{file.name})" not in text]


def test_diagrams_are_up_to_date() -> None:
    for name, draw in DIAGRAMS.items():
        written = (ROOT / "docs/images" / name).read_text(encoding="utf-8")
        assert draw().svg() == written, "run: python -m bench.pictures diagrams"


def test_cli_reference_is_up_to_date() -> None:
    from p2p.cli.reference import page

    written = (ROOT / "docs/reference/cli.md").read_text(encoding="utf-8")
    assert page() == written, "run: python -m p2p.cli.reference > docs/reference/cli.md"


def test_every_page_with_commands_has_a_test_that_runs_them() -> None:
    """`Page` makes that test take every block."""
    runners = [
        text
        for file in (ROOT / "tests").rglob("test_*.py")
        if "tests.support.sources.documents" in (text := file.read_text(encoding="utf-8")) or "tests.runbook" in text
    ]
    for name in PAGES:
        if Page(name).left:
            assert any(f'"{name}"' in text for text in runners), f"no test runs the commands of {name}"


def test_untested_block_fails_the_test_of_its_page() -> None:
    told = r"docs/operating/tls\.md: untested yaml block:\nplain_http_networks"
    with pytest.raises(AssertionError, match=told), Page("docs/operating/tls.md") as page:
        page.take("bash")


def test_no_glossary_term_is_defined_twice() -> None:
    words = [
        word
        for row in (ROOT / "docs/reference/glossary.md").read_text(encoding="utf-8").splitlines()
        if row.startswith("- **")
        for word in re.findall(r"\*\*(.+?)\*\*", row)
    ]
    assert len(words) > 50
    assert not {word for word in words if words.count(word) > 1}


@pytest.mark.system
def test_every_mentioned_command_exists() -> None:
    """Checks text and tables. Commands in blocks are run by other tests."""
    from typer.main import get_command

    from p2p.cli.app import app

    top: Any = get_command(app)
    for name in MANUAL:
        for said in re.findall(r"`(?:scripts/)?p2pctl ([^`]+)`", Page(name).text):
            assert not (wrong := _wrong(top, shlex.split(said))), f"{name}: p2pctl {said}: there is no {wrong}"


def _wrong(order: Any, words: list[str]) -> str | None:
    """The first word that p2pctl does not know, or None."""
    options, value = _options(order), False
    for word in (word.partition("|")[0] for word in words):
        if word == "--":
            break
        if value or not re.match(r"-*[a-z]", word):
            value = False  # an option's value, or a placeholder
        elif word.startswith("-"):
            if word not in options:
                return word
            value = not options[word]
        elif hasattr(order, "list_commands"):
            order = order.get_command(order.context_class(order), word)
            if order is None:
                return word
            options |= _options(order)
    return None


def _options(order: Any) -> dict[str, bool]:
    """Map each option name to whether it is a switch."""
    names = {
        name: getattr(parameter, "is_flag", False)
        for parameter in order.params
        for name in (*parameter.opts, *parameter.secondary_opts)
    }
    slurm = {"sbatch": SBATCH, "srun": SRUN}.get(order.name, {})  # these commands parse their own options
    names |= {f"--{name}": option.value is not ValueRule.REQUIRED for name, option in slurm.items()}
    return {"--help": True, **names}


@pytest.mark.system
def test_every_mentioned_import_works() -> None:
    examples = [path.read_text(encoding="utf-8") for path in (ROOT / "examples").rglob("*.py")]
    statements = set(IMPORT.findall("\n".join([*(Page(name).text for name in MANUAL), *examples])))
    assert statements
    for module, names in statements:
        for name in names.split(", "):
            assert hasattr(__import__(module, fromlist=[name]), name), f"from {module} import {name}"


def test_every_mentioned_endpoint_exists() -> None:
    there = [(operation.method, operation.path.split("/")) for operation in declared(routes(ROUTES))]
    for name in PAGES:
        for method, path in re.findall(r"`(GET|POST|DELETE) (/(?!peer/)[^`?\s]*)", Page(name).text):
            parts = path.split("/")
            assert any(method == its and _fits(parts, known) for its, known in there), f"{name}: {method} {path}"


def _fits(parts: list[str], known: list[str]) -> bool:
    return len(parts) == len(known) and all(
        their.startswith("{") or our == their for our, their in zip(parts, known, strict=True)
    )
