"""Decides from their source alone which tests of a release are black-box tests, and which are unchanged elsewhere."""

from __future__ import annotations

import ast
import builtins
import hashlib
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from tests.support.sources.documents import FENCE

# The last commit that users received of each release, newest first.
COMMITS = ("ec71545f", "93d43de6", "2fa1dd11", "75a3d704", "cbc1c88c", "0afae84")
FOLDERS = ("tests/cluster", "tests/runbook")
PAGES = ("README.md", "docs/**/*.md", "p2p/**/*.md", "tests/runbook/*.md")
PACKAGES = ("p2p", "coordination", "config", "scripts", "app")
COMMAND_LINE = "p2p.cli.main"
IMPORT = re.compile(rf"from ((?:{'|'.join(PACKAGES)})\b[\w.]*) import (\w+(?:, \w+)*)")
# Files and tests that depend on the implementation in ways that their imports do not show.
WHITE_BOX = {
    "test_new_job_field.py",  # edits our source
    "test_quoted_messages.py",  # searches our source
    "test_a_job_is_warned_and_puts_itself_back_into_the_queue",  # replaces `timeout`, which the node does not call
    "test_idle_package_caches_are_deleted_or_the_log_says_why_not",  # its program imports an internal module
    "test_schemathesis_finds_nothing_on_a_running_node",  # generates requests from this build's schema
    # These wait for the content of a private file.
    "test_an_alert_outlives_its_leader_told_once_and_cleared_once",
    "test_a_leader_that_gives_its_office_away_clears_nothing",
    "test_what_the_leader_could_not_tell_the_next_one_tells",
    "test_an_alert_that_stood_when_the_node_went_down_is_cleared_by_its_next_life",
}
HARNESS = "tests.runbook.interpreter"  # it only preloads modules


@dataclass
class Definition:
    """A test, with the fixtures, constants and functions of `FOLDERS` that it uses, and the examples that it runs."""

    tokens: list[str] = field(default_factory=list)
    strings: list[str] = field(default_factory=list)
    internals: set[str] = field(default_factory=set)
    names: dict[tuple[Path, str], int] = field(default_factory=dict)
    has_examples: bool = False
    is_white_box: bool = False

    @property
    def is_black_box(self) -> bool:
        """Documented examples always count, even if their test prepares them with internal names."""
        return not self.is_white_box and (self.has_examples or not self.internals)

    @property
    def fingerprint(self) -> str:
        """Ignores the names of variables and functions, comments, docstrings and the messages of assertions."""
        return hashlib.sha256(repr(self.tokens).encode()).hexdigest()

    @property
    def uses_run(self) -> bool:
        return any(text == "run" or "p2pctl run" in text for text in self.strings)


class Suite:
    """The tests and the documentation in one checkout."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._modules: dict[Path, dict[str, list[ast.stmt]]] = {}
        self._parts: dict[ast.stmt, list[str | ast.AST]] = {}

    @cached_property
    def pages(self) -> dict[Path, str]:
        paths = [path for pattern in PAGES for path in self.root.glob(pattern)]
        return {path: path.read_text() for path in sorted(paths)}

    @cached_property
    def documented_imports(self) -> set[tuple[str, str]]:
        """Each module and name that a page or an example imports."""
        texts = [*self.pages.values(), *(path.read_text() for path in self.root.glob("examples/**/*.py"))]
        statements = IMPORT.findall("\n".join(texts))
        return {(module, name) for module, names in statements for name in names.split(", ")}

    def is_internal(self, module: str, name: str) -> bool:
        if module.split(".")[0] not in PACKAGES or module == COMMAND_LINE:
            return False
        if module in PACKAGES:
            return (module, name) not in self.documented_imports
        return all(module != documented for documented, _ in self.documented_imports)

    def tests(self) -> dict[str, Definition]:
        """The test functions, by their ids without parameters."""
        found = {}
        for folder in FOLDERS:
            for path in sorted((self.root / folder).rglob("test_*.py")):
                for name in self._globals(path):
                    if name.startswith(("test_", "Test")):
                        found[f"{path.relative_to(self.root)}::{name}"] = self._define(path, name)
        return found

    def _define(self, path: Path, name: str) -> Definition:
        definition = Definition(is_white_box=path.name in WHITE_BOX or name in WHITE_BOX)
        for start in (name, "pytestmark"):
            self._add_name(definition, path, start)
        page_names = tuple(text for text in definition.strings if text.endswith(".md"))
        for page, text in self.pages.items():
            if str(page).endswith(page_names):
                blocks = [block[3] for block in FENCE.finditer(text)]
                definition.tokens += blocks
                definition.strings += blocks
                definition.has_examples |= bool(blocks)
        if any("examples" in text for text in definition.strings):
            definition.tokens += _programs(self.root / "examples")
        return definition

    def _add_name(self, definition: Definition, path: Path, name: str) -> None:
        is_new = (path, name) not in definition.names
        definition.tokens.append(str(definition.names.setdefault((path, name), len(definition.names))))
        if not is_new:
            return
        if name == "__file__":
            definition.tokens += _programs(path.parent)
        if hasattr(builtins, name):
            definition.tokens.append(name)
        for source in (path, path.with_name("conftest.py")):
            if name in self._globals(source):
                for statement in self._globals(source)[name]:
                    self._add_global(definition, source, name, statement)
                return

    def _add_global(self, definition: Definition, path: Path, name: str, statement: ast.stmt) -> None:
        if not isinstance(statement, ast.Import | ast.ImportFrom):
            self._add_statement(definition, path, statement)
            return
        imported = next(alias.name for alias in statement.names if bound_name(alias) == name)
        module = getattr(statement, "module", None) or imported
        location = module.replace(".", "/")
        if location.startswith(FOLDERS) and HARNESS not in (module, f"{module}.{imported}"):
            self._add_name(definition, self.root / f"{location}.py", imported)
            submodule = self.root / location / f"{imported}.py"
            for member in self._globals(submodule):
                self._add_name(definition, submodule, member)
            return
        definition.tokens.append(imported)
        if self.is_internal(module, imported):
            definition.internals.add(f"{module}.{imported}")

    def _add_statement(self, definition: Definition, path: Path, statement: ast.stmt) -> None:
        if statement not in self._parts:
            self._parts[statement] = list(_parts(statement))
        for part in self._parts[statement]:
            match part:
                case str():
                    definition.tokens.append(part)
                case ast.Name(id=name) | ast.arg(arg=name):
                    self._add_name(definition, path, name)
                case ast.Constant(value=str(text)):
                    definition.tokens.append(repr(text))
                    definition.strings.append(text)
                case ast.Import() | ast.ImportFrom():
                    for alias in part.names:
                        self._add_global(definition, path, bound_name(alias), part)

    def _globals(self, path: Path) -> dict[str, list[ast.stmt]]:
        if path not in self._modules:
            self._modules[path] = {}
            source = path.read_text() if path.exists() else ""
            for statement in ast.parse(source).body:
                for name in _defined_names(statement):
                    self._modules[path].setdefault(name, []).append(statement)
        return self._modules[path]


def bound_name(alias: ast.alias) -> str:
    return alias.asname or alias.name.split(".")[0]


def _parts(node: object) -> Iterator[str | ast.AST]:
    """Flattens a syntax tree into tokens, names, strings and imports."""
    match node:
        case list():
            for child in node:
                yield from _parts(child)
            yield "end"
        case ast.Expr(value=ast.Constant()):
            pass
        case ast.Name() | ast.arg() | ast.Constant(value=str()) | ast.Import() | ast.ImportFrom():
            yield node
        case ast.AST():
            yield type(node).__name__
            for key, child in ast.iter_fields(node):
                if key not in ("name", "msg", "returns", "annotation", "ctx"):
                    yield from _parts(child)
        case _:
            yield repr(node)


def _defined_names(statement: ast.stmt) -> Iterator[str]:
    match statement:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            yield statement.name
        case ast.Import() | ast.ImportFrom():
            yield from map(bound_name, statement.names)
        case ast.Assign(targets=[target, *_]) | ast.AnnAssign(target=target) | ast.AugAssign(target=target):
            yield from (node.id for node in ast.walk(target) if isinstance(node, ast.Name))


def _programs(folder: Path) -> list[str]:
    paths = sorted(path for path in folder.rglob("*") if path.suffix in (".py", ".sh", ".yaml"))
    return [path.read_text() for path in paths if not path.name.startswith("test_")]
