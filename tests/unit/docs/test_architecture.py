"""docs/architecture.md and the package docstrings describe the source tree as it is."""

from __future__ import annotations

import ast
import re

from config.settings import ROOT

PAGE = (ROOT / "docs/architecture.md").read_text(encoding="utf-8")
TOPS = ("p2p", "coordination")
NOT_MODULES = {"p2p.array", "p2p.attempt", "p2p.job", "p2p.log", "p2p.rank", "p2p.rules.yml", "p2p.yaml"}


def exists(name: str) -> bool:
    """Whether this is a file, a package, a module, or a name in the code of a module."""
    path = ROOT
    for part in re.split(r"[./]", name):
        if (path / part / "__init__.py").exists() or (path / f"{part}.py").exists():
            path /= part
            continue
        file = path / "__init__.py" if (path / "__init__.py").exists() else path.with_suffix(".py")
        code = re.sub(r'(?s)""".*?"""', "", file.read_text(encoding="utf-8"))
        return (ROOT / name).exists() or part in re.findall(r"\w+", code)
    return True


def test_every_named_module_exists() -> None:
    files = [*(file for top in TOPS for file in (ROOT / top).rglob("*.py")), *(ROOT / "docs").rglob("*.md")]
    named = {
        (str(file.relative_to(ROOT)), name.removesuffix(".py"))
        for file in files
        for name in re.findall(r"`(?<!``)((?:p2p|coordination)[./][\w./]*\w)`", file.read_text(encoding="utf-8"))
    }
    assert sorted((file, name) for file, name in named if name not in NOT_MODULES and not exists(name)) == []


def test_every_package_is_listed() -> None:
    packages = [file.parent for top in (*TOPS, "p2p/features") for file in (ROOT / top).glob("*/__init__.py")]
    assert [package.name for package in packages if f"`{package.relative_to(ROOT)}`" not in PAGE] == []


def test_only_entry_points_are_directly_in_p2p() -> None:
    modules = {file.stem for file in (ROOT / "p2p").glob("*.py")}
    assert modules == {"__init__", "__main__", "background", "installed", "main", "p2pctl"}


def test_every_package_has_a_docstring() -> None:
    files = (ROOT / "p2p").rglob("__init__.py")
    assert [file for file in files if not ast.get_docstring(ast.parse(file.read_text(encoding="utf-8")))] == []
