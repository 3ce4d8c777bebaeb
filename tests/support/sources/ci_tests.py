"""Finds out from a test's source whether CI runs it, which is much faster than collecting it."""

from __future__ import annotations

import ast
from functools import cache

from tests.support.repository import ROOT


def runs_in_ci(test: str) -> bool:
    """Whether ``FILE::FUNCTION`` exists and does not belong to a campaign."""
    file, _, name = test.partition("::")
    return name in _outside_campaigns(file)


@cache
def _outside_campaigns(file: str) -> set[str]:
    path = ROOT / file
    body = ast.parse(path.read_text(encoding="utf-8")).body if path.exists() else []
    aliases = {
        ast.unparse(statement.targets[0])
        for statement in body
        if isinstance(statement, ast.Assign) and _is_campaign(statement.value)
    }
    return {
        test.name
        for statement in body
        for test in (
            statement.body if isinstance(statement, ast.ClassDef) and not statement.decorator_list else [statement]
        )
        if isinstance(test, ast.FunctionDef | ast.AsyncFunctionDef)
        and "pytestmark" not in aliases
        and not any(_is_campaign(mark) or ast.unparse(mark) in aliases for mark in test.decorator_list)
    }


def _is_campaign(mark: ast.expr) -> bool:
    """Whether this is a campaign mark, or a list of marks with one."""
    marks = mark.elts if isinstance(mark, ast.List | ast.Tuple) else [mark]
    return any(ast.unparse(decorator).startswith("pytest.mark.campaign(") for decorator in marks)
