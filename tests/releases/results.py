"""Reads the results of a release's tests, and compares their failures with the list of differences."""

from __future__ import annotations

import ast
import json
import re
import tempfile
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from tests.releases.differences import ADDITIONS, ANY_MESSAGE, SUPERSEDED, WORDING
from tests.releases.selection import COMMITS, PACKAGES
from tests.support.platforms.builds import unpack

DIFFERENCES = {
    commit: WORDING.get(commit, {}) | ADDITIONS.get(commit, {}) | SUPERSEDED.get(commit, {}) for commit in COMMITS
}


@dataclass(frozen=True)
class Failure:
    test: str
    condition: str  # the source of the assertion; empty if an exception ended the test
    texts: dict[str, str]  # the values of the string variables in the condition
    message: str

    def __str__(self) -> str:
        return f"{self.test}\n{self.condition}\n{self.message}"

    def expected_texts(self) -> list[str]:
        """The texts that the assertion compares with or searches for, but not the arguments of the commands in it."""
        if not self.condition:
            return []
        return self._texts_in(ast.parse(self.condition, mode="eval").body)

    def _texts_in(self, node: ast.AST) -> list[str]:
        match node:
            case ast.Constant(value=str(text)):
                return [text]
            case ast.Constant(value=bytes(data)):
                return [data.decode(errors="replace")]
            case ast.Name(id=name):
                return [self.texts.get(name, "")]
            case ast.Compare(ops=[ast.NotIn() | ast.NotEq()]) | ast.UnaryOp():
                return []
            case ast.Compare(left=ast.Compare() as inner):
                return self._texts_in(inner)
            case ast.Compare(left=expected, ops=[ast.In()]) | ast.Compare(ops=[ast.Eq()], comparators=[expected]):
                return self._texts_in(expected)
        return [text for child in ast.iter_child_nodes(node) for text in self._texts_in(child)]


@dataclass
class Results:
    commit: str
    states: dict[str, str] = field(default_factory=dict)
    failures: list[Failure] = field(default_factory=list)

    def read(self, file: Path) -> None:
        for line in file.read_text().splitlines():
            row = json.loads(line)
            self.states[row["test"]] = row["state"]
            self.failures += [Failure(row["test"], **failure) for failure in row["failures"]]

    def summary(self) -> str:
        counts = Counter(self.states.values())
        return f"{self.commit}: " + ", ".join(f"{count} {state}" for state, count in counts.most_common())

    def problems(self, differences: Mapping[str, Mapping[str, str]] = DIFFERENCES) -> list[str]:
        """The failures that no entry explains and, if every selected test ran, the entries that explain none."""
        commits = COMMITS[: COMMITS.index(self.commit) + 1]
        patterns = [pattern for commit in commits for pattern in differences.get(commit, ())]
        unused = set(differences.get(self.commit, ()))
        problems = []
        for failure in self.failures:
            matching = {pattern for pattern in patterns if self._explains(pattern, failure)}
            unused -= matching
            if not matching:
                problems.append(str(failure))
        if "not run" not in self.states.values():
            problems += [f"an entry of {self.commit} no longer fails: {pattern}" for pattern in sorted(unused)]
        return problems

    def _explains(self, pattern: str, failure: Failure) -> bool:
        if pattern == ANY_MESSAGE:
            return any(word_pairs(text) & _message_pairs(self.commit) for text in failure.expected_texts())
        return re.search(pattern, str(failure), re.DOTALL) is not None


def word_pairs(text: str) -> set[str]:
    return set(re.findall(r"(?=\b([a-z]+[,:;]? [a-z]+)\b)", text.lower()))


@cache
def _message_pairs(commit: str) -> set[str]:
    """The pairs of adjacent words in a release's messages. They tell its wording from the output of a test's job."""
    pairs = set()
    with tempfile.TemporaryDirectory() as folder:
        root = unpack(commit, Path(folder))
        for package in PACKAGES:
            for path in (root / package).rglob("*.py"):
                code = re.sub(r'(?s)""".*?"""', "", path.read_text())
                pairs |= word_pairs("\n".join(re.findall(r'"[^"\n]*"', code)))
    return pairs
