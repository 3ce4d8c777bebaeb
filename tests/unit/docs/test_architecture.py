"""docs/architecture.md and the package docstrings describe the source tree as it is."""

from __future__ import annotations

import ast
import re

from config.settings import ROOT

PAGE = (ROOT / "docs/architecture.md").read_text(encoding="utf-8")


def test_every_named_module_exists() -> None:
    paths = re.findall(r"\b(?:p2p|coordination)/[\w/]*\w", PAGE)
    assert [path for path in paths if not (ROOT / path).is_dir() and not (ROOT / f"{path}.py").exists()] == []


def test_every_package_is_listed() -> None:
    packages = [file.parent for top in ("p2p", "coordination") for file in (ROOT / top).glob("*/__init__.py")]
    assert [package.name for package in packages if f"`{package.relative_to(ROOT)}`" not in PAGE] == []


def test_every_package_has_a_docstring() -> None:
    files = (ROOT / "p2p").rglob("__init__.py")
    assert [file for file in files if not ast.get_docstring(ast.parse(file.read_text(encoding="utf-8")))] == []
