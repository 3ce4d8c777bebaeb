"""Rewrites a release's test files in three ways, so that one difference does not hide the others.

- An import of an internal name that no longer exists gets a placeholder, so that the file's other tests can run.
- A failed assertion is recorded, and its test continues. `tests.releases.differences` judges the records.
- The `EDITS` of that module are applied.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

from tests.releases.differences import EDITS
from tests.releases.selection import COMMITS, Suite, bound_name

# Internal modules that the old test harnesses need, and their present names.
MOVED = {
    "p2p.syscalls": "p2p.system.syscalls",
    "p2p.gpu_sampler": "p2p.worker.gpu.sampler",
    "p2p.worker.gpu_sampler": "p2p.worker.gpu.sampler",
    "p2p.nvml": "p2p.worker.gpu.nvml",
    "p2p.worker.nvml": "p2p.worker.gpu.nvml",
    "p2p.files": "p2p.transfer.sending",
    "p2p.files.content": "p2p.transfer.content",
    "p2p.filestore.store": "p2p.filestore.storing.store",
    "p2p.tracing": "p2p.monitoring.tracing",
    "p2p.fleet": "p2p.deploy",
    "p2p.fleet.certificates": "p2p.deploy.certificates",
}
MOVED_NAMES = {
    "FATAL_XIDS": "p2p.worker.gpu.health",
    "trace": "coordination.reads",
    "user_processes": "p2p.worker.launch",
}


def edited(commit: str, text: str) -> str:
    for listed in COMMITS[: COMMITS.index(commit) + 1]:
        for old, new in EDITS.get(listed, {}).items():
            text = text.replace(old, new)
    return text


def adapt(suite: Suite, commit: str, path: Path) -> None:
    tree = _Adapter(suite).visit(ast.parse(edited(commit, path.read_text())))
    path.write_text(ast.unparse(ast.fix_missing_locations(tree)))


class _Adapter(ast.NodeTransformer):
    def __init__(self, suite: Suite) -> None:
        self._suite = suite
        self._in_test = [False]

    def visit_FunctionDef(self, node: ast.FunctionDef) -> ast.AST:
        is_scene = any(ast.unparse(decorator).startswith("scene(") for decorator in node.decorator_list)
        self._in_test.append(is_scene or node.name.startswith("test_"))
        self.generic_visit(node)
        self._in_test.pop()
        return node

    def visit_Import(self, node: ast.Import) -> ast.stmt:
        if self._suite.is_internal(node.names[0].name, ""):
            return _guarded(node, "ImportError", "pass")
        return node

    def visit_ImportFrom(self, node: ast.ImportFrom) -> Iterator[ast.stmt]:
        module = node.module or ""
        for alias in node.names:
            present = MOVED_NAMES.get(alias.name) or MOVED.get(module, module)
            single = ast.ImportFrom(present, [alias], node.level)
            if self._suite.is_internal(module, alias.name):
                placeholder = f"{bound_name(alias)} = __import__('unittest.mock').mock.MagicMock()"
                yield _guarded(single, "ImportError", placeholder)
            else:
                yield single

    def visit_Assert(self, node: ast.Assert) -> Iterator[ast.stmt]:
        """Outside a test or a scene, only a search for a text or for keys may continue. Other assertions end waits."""
        for condition in _conditions(node.test):
            single = ast.Assert(condition, node.msg)
            if self._in_test[-1] or _is_search(condition):
                yield _recorded(single, condition)
            else:
                yield single

    def visit_With(self, node: ast.With) -> ast.stmt:
        self.generic_visit(node)
        manager = node.items[0].context_expr
        if ast.unparse(manager).startswith("pytest.raises(") and "match=" in ast.unparse(manager):
            return _recorded(node, manager)
        return node


def _conditions(test: ast.expr) -> Iterator[ast.expr]:
    """Splits ``a and b`` and ``(a, b) == (c, d)``, so that an exit code is judged apart from the message beside it."""
    match test:
        case ast.BoolOp(op=ast.And(), values=values):
            for value in values:
                yield from _conditions(value)
        case ast.Compare(left=ast.Tuple(elts=left), ops=[ast.Eq()], comparators=[ast.Tuple(elts=right)]) if not any(
            isinstance(element, ast.Starred) for element in left + right
        ):
            for actual, expected in zip(left, right, strict=True):
                yield ast.Compare(actual, [ast.Eq()], [expected])
        case _:
            yield test


def _is_search(condition: ast.expr) -> bool:
    match condition:
        case ast.Compare(ops=[ast.In()], comparators=[container]):
            return not isinstance(container, ast.Tuple)
        case ast.Compare(ops=[ast.Eq()], comparators=[expected]):
            return any(isinstance(node, ast.Set) for node in ast.walk(expected))
    return False


def _recorded(statement: ast.stmt, condition: ast.expr) -> ast.stmt:
    return _guarded(statement, "AssertionError", f"__import__('release_plugin').record({ast.unparse(condition)!r})")


def _guarded(statement: ast.stmt, exception: str, handler: str) -> ast.stmt:
    return ast.Try([statement], [ast.ExceptHandler(ast.Name(exception), None, ast.parse(handler).body)], [], [])
