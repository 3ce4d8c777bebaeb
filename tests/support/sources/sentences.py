"""Extracts user-facing messages from the source: errors, alerts, findings, reasons and dashboard text.

A string counts if it reads like a sentence and is not a docstring, a log line, SQL or a description for the reference
pages. Values that are substituted at run time appear in braces, as in the source.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from typing import NamedTuple

from tests.support.repository import ROOT

FOLDERS = ("coordination", "p2p/api", "p2p/cli", "p2p/cluster", "p2p/deploy", "p2p/features", "p2p/job_folder",
           "p2p/loops", "p2p/monitoring", "p2p/node", "p2p/runner", "p2p/snapshots", "p2p/startup",
           "p2p/worker")  # fmt: skip
# Messages between nodes, and a list of options.
NOT_IN = ("p2p/cluster/transport", "p2p/cluster/membership", "p2p/features/engines/driver.py")
LEAST_WORDS = 3
NOT_FOR_USERS = frozenset(
    {"Field", "says", "Option", "Argument", "Typer", "operation", "flag", "Param", "query", "execute", "_family", "add",
     "compile", "debug", "info", "warning", "error", "exception", "log", "create_task", "AssertionError",
     "RuntimeError"}
)  # fmt: skip
_SQL = re.compile(r"\b(SELECT|INSERT|UPDATE|DELETE|CREATE|PRAGMA|WHERE|FROM|ORDER BY|JOIN|VALUES)\b")
_WORD = re.compile(r"(?<![\w{])[a-z]+(?=[\s,.;:']|$)")
_JAVASCRIPT = re.compile(r'"((?:[^"\\\n]|\\.)*)"|`((?:[^`\\]|\\.)*)`')
_MARKUP = re.compile(r"[<>]|=>|^ : |^\s*(?:M|m)[\d.]|\bpx\b|\$\{[^}]*\}\s*\$\{")


class Sentence(NamedTuple):
    where: str
    text: str


def sentences() -> list[Sentence]:
    """All messages, in source order."""
    return [*_of_python(), *_of_javascript()]


def classes() -> frozenset[str]:
    """Our class names that are not plain words, such as ``JobReaperLoop``."""
    found = {
        node.name
        for folder in FOLDERS
        for file in (ROOT / folder).rglob("*.py")
        for node in ast.walk(ast.parse(file.read_text()))
        if isinstance(node, ast.ClassDef)
    }
    return frozenset(name for name in found if re.search(r"[a-z][A-Z]", name))


def _of_python() -> Iterator[Sentence]:
    for folder in FOLDERS:
        for file in sorted((ROOT / folder).rglob("*.py")):
            if str(file.relative_to(ROOT)).startswith(NOT_IN):
                continue
            source = file.read_text()
            tree = ast.parse(source)
            skipped = _docstrings(tree)
            for node, text in _strings(tree, skipped):
                if _reads_like_one(text):
                    yield Sentence(f"{file.relative_to(ROOT)}:{node.lineno}", text)


def _docstrings(tree: ast.Module) -> set[int]:
    bodies = (
        node.body
        for node in ast.walk(tree)
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef)
    )
    return {id(line.value) for body in bodies for line in body if isinstance(line, ast.Expr)}


def _strings(node: ast.AST, skipped: set[int]) -> Iterator[tuple[ast.expr, str]]:
    """The strings in a syntax tree, except those that users do not see."""
    if id(node) in skipped and isinstance(node, ast.Constant):
        return
    if isinstance(node, ast.Call) and _name(node.func) in NOT_FOR_USERS and not _is_finding(node):
        return
    if isinstance(node, ast.Assert | ast.Subscript):
        return
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node, node.value
    elif isinstance(node, ast.JoinedStr):
        yield node, "".join(part.value if isinstance(part, ast.Constant) else _slot(part) for part in node.values)
    else:
        for child in ast.iter_child_nodes(node):
            yield from _strings(child, skipped)


def _is_finding(node: ast.Call) -> bool:
    """The doctor's ``warning(check, says, fix)`` is not a log call."""
    return isinstance(node.func, ast.Name) and node.func.id == "warning"


def _name(function: ast.expr) -> str:
    return (
        function.attr if isinstance(function, ast.Attribute) else function.id if isinstance(function, ast.Name) else ""
    )


def _slot(part: ast.expr) -> str:
    assert isinstance(part, ast.FormattedValue)
    spec = part.format_spec
    text = (
        "".join(piece.value for piece in spec.values if isinstance(piece, ast.Constant))
        if isinstance(spec, ast.JoinedStr)
        else ""
    )
    return f"{{{ast.unparse(part.value)}{':' if text else ''}{text}}}"


def _of_javascript() -> Iterator[Sentence]:
    for file in sorted((ROOT / "p2p/api/dashboard").glob("*.js")):
        for number, line in enumerate(file.read_text().splitlines(), 1):
            if line.lstrip().startswith(("//", "*", "/*")):
                continue
            for plain, template in _JAVASCRIPT.findall(line):
                text = plain or template
                if _reads_like_one(text) and not _MARKUP.search(text):
                    yield Sentence(f"{file.relative_to(ROOT)}:{number}", text)


def _reads_like_one(text: str) -> bool:
    outside = re.sub(r"\$?\{[^}]*\}", "", text)
    return len(_WORD.findall(outside)) >= LEAST_WORDS and " " in text and not _SQL.search(text) and "\n    " not in text


__all__ = ["Sentence", "classes", "sentences"]
