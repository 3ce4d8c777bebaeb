"""A runbook page: its sections, how a section is run, and the rules for every page."""

from __future__ import annotations

import re
from collections.abc import Callable, Generator
from dataclasses import replace
from pathlib import Path
from typing import Protocol, TypeVar

from tests.runbook import blocks
from tests.runbook.blocks import OUTPUT, SHELL, Block
from tests.runbook.deployment import Outcome
from tests.support.nodes import ROOT

PREAMBLE = blocks.read(ROOT / "docs/runbooks/index.md")[0].text


class Place(Protocol):
    """A target for running blocks: one host, or a fleet."""

    def run(self, block: Block) -> Outcome: ...


# A scene yields once per block and is sent the block's outcome. It may yield the host on which to run that block.
Steps = Generator[Place | None, Outcome, None]
P = TypeVar("P", bound=Place)


class Page:
    def __init__(self, path: Path) -> None:
        self.path, self.text = path, path.read_text(encoding="utf-8")
        self.all = blocks.read(path)
        self.sections = blocks.sections([block for block in self.all if block.language != OUTPUT])

    def play(self, section: str, scene: Callable[[P], Steps], place: P) -> None:
        """Runs the scene, which must consume all blocks of the section. Shell blocks run after the preamble."""
        left = [
            replace(block, text=PREAMBLE + block.text) if block.language == SHELL else block
            for block in self.sections.get(section, ())
        ]
        steps = scene(place)
        host = next(steps)
        while True:
            assert left, f"the scene of {section!r} expects more blocks than there are"
            block = left.pop(0)
            outcome = (host or place).run(block).check(block)
            try:
                host = steps.send(outcome)
            except StopIteration:
                break
        assert not left, f"the scene of {section!r} does not run the block on line {left[0].line}"

    def check(self) -> None:
        """Checks that the page uses p2pctl, assumes no checkout path, shows little output and has valid links."""
        assert len([block for block in self.all if block.language == OUTPUT]) <= 2
        assert not re.findall(r"python -c|~/p2p-orchestrator", self.text)
        assert all(block.text.startswith("ssh ") for block in self.all if "pkill" in block.text)
        for target, anchor in re.findall(r"\]\(([\w./-]*)#([^)]+)\)", self.text):
            assert anchor in _anchors(self.path.parent / target if target else self.path), (target, anchor)
        for target in re.findall(r"\]\(([\w./-]+\.md)\)", self.text):
            assert (self.path.parent / target).exists(), target


def _anchors(path: Path) -> set[str]:
    headings = re.findall(r"^#+ +(.*)$", path.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
