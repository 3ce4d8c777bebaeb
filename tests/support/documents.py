"""A page's fenced blocks, for the test that runs them. Whoever opens a page has to take every block of it that is
somebody's to run, else the test fails: no command of the documentation is one that nobody has tried.

    with Page("docs/how-to/tls.md") as page:
        make, use = page.take("bash")

The runbooks have machinery of their own (`tests.runbook`), which holds them to the same.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Self

from tests.support.nodes import ROOT
from tests.support.patience import HUNG

FENCE = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
SECONDS = 60 * HUNG  # only for a script that hangs: each has many orders, and they wait for one another
RUN = ("bash", "python", "yaml", "console")  # the others show output, or a picture


class Page:
    """`name` is the page's path in the repository."""

    def __init__(self, name: str) -> None:
        self.name, self.text = name, (ROOT / name).read_text(encoding="utf-8")
        self.blocks = [(found[2], found[3]) for found in FENCE.finditer(self.text)]
        assert 2 * len(self.blocks) == len(re.findall(r"^ *```", self.text, re.MULTILINE)), f"{name}: an open block"
        self.left = [block for block in self.blocks if block[0] in RUN]

    def take(self, language: str) -> list[str]:
        """The blocks of this language, in order."""
        self.left = [block for block in self.left if block[0] != language]
        return [text for its, text in self.blocks if its == language]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: object, *_: object) -> None:
        assert error or not self.left, f"{self.name}: nobody runs this {self.left[0][0]} block:\n{self.left[0][1]}"


def activated(**more: str) -> dict[str, str]:
    """The environment of a reader's shell that has activated the one of these tests."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("P2P_", "RINGRIFT_"))}
    return {**kept, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", **more}


def run(script: str, folder: Path, **more: str) -> str:
    """What a reader's shell prints; fails the test unless it ends well."""
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", script],
        cwd=folder,
        env=activated(**more),
        capture_output=True,
        text=True,
        timeout=SECONDS,
    )
    assert done.returncode == 0, f"{script}\n---\n{done.stdout[-3_000:]}\n{done.stderr[-3_000:]}"
    return done.stdout
