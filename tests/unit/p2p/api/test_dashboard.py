"""The dashboard's static files are all served, refer only to each other, and have no markup sinks."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from p2p.api import dashboard
from p2p.api.server.policy import LOCAL, policy_of
from tests.support.nodes import ROOT

FOLDER = ROOT / "p2p/api/dashboard"
SCRIPTS = sorted(FOLDER.glob("*.js"))
# APIs that interpret text as markup or code, and inline styles, which the policy rejects.
SINKS = re.compile(
    r"\b(innerHTML|outerHTML|insertAdjacentHTML|createContextualFragment|DOMParser|document\.write|srcdoc|eval|"
    r"new Function|javascript:|setHTMLUnsafe|cssText)\b|setTimeout\(\s*[\"'`]|[\"'`]style[\"'`]"
)


def test_every_file_is_served() -> None:
    files = [file.name for file in FOLDER.iterdir() if file.is_file() and file.suffix != ".py"]
    assert sorted(files) == sorted(dashboard.assets())


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.name)
def test_script_has_valid_imports_and_no_markup_sink(script: Path) -> None:
    text = script.read_text()
    for module in re.findall(r'from "\./([^"]+)"', text):
        assert module in dashboard.assets()
    for names, module in re.findall(r'import \{([^}]+)\} from "\./([^"]+)"', text):
        exported = dashboard.assets()[module].body.decode()
        for name in (name.strip() for name in names.split(",")):
            assert re.search(rf"export (async )?(function|const|class) {re.escape(name)}\b", exported), (
                f"{name} of {module}"
            )
            assert len(re.findall(rf"\b{re.escape(name)}\b", text)) > 1, f"{name} is imported and not used"
    assert SINKS.findall(text) == []
    assert "http://" not in text.replace("http://www.w3.org/2000/svg", "").replace("http://10.0.0.7:8770", "")
    assert "https://" not in text


def test_served_scripts_lose_comments_but_keep_line_numbers() -> None:
    for script in SCRIPTS:
        lines = script.read_text().splitlines()
        assert all(line.count("`") % 2 == 0 for line in lines), "a multi-line string would lose its indentation"
        served = dashboard.assets()[script.name].body.decode().splitlines()
        assert len(served) == len(lines)
        in_comment = False
        for line, sent in zip(lines, served, strict=True):
            in_comment = in_comment or line.lstrip().startswith(("//", "/*"))
            if in_comment:
                assert sent == ""
            elif sent != line.lstrip(" "):
                assert line.lstrip(" ").startswith(f"{sent} // ")
                assert not any(sent.count(quote) % 2 for quote in '"`'), "a string was taken for a comment"
            in_comment = in_comment and not line.endswith("*/") and not line.lstrip().startswith("//")


def test_static_files_are_served_locally() -> None:
    places = {route.path: policy_of(route).place for route in dashboard.routes}
    assert places == {"/dashboard": LOCAL, "/dashboard/{asset}": LOCAL}


def test_the_page_has_no_inline_script_or_style() -> None:
    page = dashboard.assets()["index.html"].body.decode()
    assert re.findall(r"<script(?![^>]* src=)|<style| style=| on\w+=", page) == []
    assert sum(len(asset.packed) for asset in dashboard.assets().values()) < 126 << 10, (
        "the compressed files exceed their size budget"
    )
