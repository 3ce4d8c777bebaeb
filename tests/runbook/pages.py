"""A runbook page: its sections, how a section is run, and the rules for every page."""

from __future__ import annotations

import enum
import re
from collections.abc import Callable, Generator, Sequence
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


class Source(enum.Enum):
    RELEASED = "released_commands.md"


RELEASED = Source.RELEASED
# A scene yields once per block and is sent the block's outcome. It yields None for the next block of the page, a host
# to run that block there, or RELEASED for the next released block.
Steps = Generator[Place | Source | None, Outcome, None]
P = TypeVar("P", bound=Place)


class Page:
    def __init__(self, path: Path) -> None:
        self.path, self.text = path, path.read_text(encoding="utf-8")
        self.all = blocks.read(path)
        self.sections = blocks.sections([block for block in self.all if block.language != OUTPUT])

    def play(self, section: str, scene: Callable[[P], Steps], place: P, released: Sequence[Block] = ()) -> None:
        """Runs the scene, which must consume all blocks of the section and all `released` blocks. The page's shell
        blocks run after the preamble."""
        current = [
            replace(block, text=PREAMBLE + block.text) if block.language == SHELL else block
            for block in self.sections.get(section, ())
        ]
        old = list(released)
        steps = scene(place)
        wanted = next(steps)
        while True:
            left = old if wanted is RELEASED else current
            assert left, f"the scene of {section!r} expects more blocks than there are"
            block = left.pop(0)
            host = place if wanted is None or isinstance(wanted, Source) else wanted
            outcome = host.run(block).check(block)
            try:
                wanted = steps.send(outcome)
            except StopIteration:
                break
        assert not current + old, f"the scene of {section!r} does not run the block on line {(current + old)[0].line}"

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
