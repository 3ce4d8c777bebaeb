"""Checks that the product alone shows a user what is wrong and how to fix it.

Ten incidents (`bench.incident_scenes`) are staged on real local nodes. The three screens (`bench.incident_screens`)
must state the cause and a command. That command is run verbatim, and the incident must then disappear from the screens.

Prints one row per incident: the seconds until each screen was sufficient, and from the command until all were clear.
Exits with 1 if a screen was insufficient or the command did not help. With -v, also prints the screens.

Usage (as root, to mount the small disk): python -m bench.incidents [-v] [NAME …]
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from playwright.sync_api import Page

from bench.harness import machine
from bench.incident_scenes import SCENES, Scene, Stage, stand_in
from bench.incident_screens import SCREENS, Screens, browser_page, judge
from tests.support.nodes import NodeProcess

SEEN_SECONDS = 30.0  # the time limit for a screen to show the cause
GONE_SECONDS = 20.0
PASTED_SECONDS = 300.0  # only stops a command that hangs
LOOK_SECONDS = 0.3


@dataclass(slots=True)
class Result:
    """`seen`: the seconds until each screen was sufficient. `gone`: the seconds from the command to recovery."""

    name: str
    seen: dict[str, float] = field(default_factory=dict)
    gone: float | None = None
    command: str = ""
    said: str = ""  # the command's output
    texts: dict[str, list[str]] = field(default_factory=dict)

    @property
    def well(self) -> bool:
        return self.gone is not None and len(self.seen) == len(SCREENS)

    def row(self) -> list[str]:
        times = [f"{self.seen[screen]:.1f} s" if screen in self.seen else "NO" for screen in SCREENS]
        return [self.name, *times, f"{self.gone:.1f} s" if self.gone is not None else "NO", self.command or "-"]


def play(scene: Scene, page: Page, folder: Path, *, patience: float = SEEN_SECONDS) -> Result:
    """Stages the incident, reads the screens, runs the suggested command and reads them again."""
    result = Result(scene.name)
    with Stage(folder) as stage:
        steps = scene.play(stage)
        node = next(steps)
        screens = Screens(page, folder, stage.told)
        screens.open(node)
        for passed in _looks(patience):
            result.texts = screens.read(node)
            commands = {screen: _command(texts, scene) for screen, texts in result.texts.items()}
            for screen in [screen for screen, command in commands.items() if command]:
                result.seen.setdefault(screen, passed())
                result.command = result.command or commands[screen]
            if len(result.seen) == len(SCREENS):
                break
        if not result.command:
            return result
        next(steps, None)
        result.said = paste(result.command, stage, node)
        for passed in _looks(max(GONE_SECONDS, patience)):
            if not any(judge(text, scene.cause).cause for texts in screens.read(node).values() for text in texts):
                result.gone = passed()
                break
    return result


def _command(texts: Sequence[str], scene: Scene) -> str:
    """The suggested command if all texts are sufficient, otherwise ""."""
    verdicts = [judge(text, scene.cause) for text in texts]
    return verdicts[0].command if all(verdict.enough for verdict in verdicts) else ""


def _looks(limit: float) -> Iterator[Callable[[], float]]:
    """Polls for `limit` seconds, yielding a function that returns the elapsed time."""
    begun = time.monotonic()

    def passed() -> float:
        return time.monotonic() - begun

    while passed() < limit:
        yield passed
        time.sleep(LOOK_SECONDS)


def paste(command: str, stage: Stage, node: NodeProcess) -> str:
    """Runs `command` in a shell and returns its output. `ssh` runs locally, and programs that would change this machine
    are stubbed."""
    stand_in(stage, "ssh", 'shift; exec sh -c "$*"')
    stand_in(stage, "sudo", 'exec "$@"')
    for program in ("timedatectl", "systemctl"):
        if not (stage.folder / "bin" / program).exists():
            stand_in(stage, program, "exit 0")
    stand_in(stage, "p2pctl", f'exec "{sys.executable}" -m p2p "$@"')
    env = {**os.environ, "P2P_URL": node.url, "PATH": f"{stage.folder}/bin:{os.environ['PATH']}"}
    done = subprocess.run(
        ["bash", "-c", command], cwd=stage.folder, env=env, capture_output=True, text=True, timeout=PASTED_SECONDS,
        check=False, stdin=subprocess.DEVNULL,
    )  # fmt: skip
    return f"exit {done.returncode}: {done.stdout}{done.stderr}".strip()


def show(results: Sequence[Result]) -> None:
    rows = [["trouble", *SCREENS, "gone", "command"], *(result.row() for result in results)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(SCENES)} (default: all)")
    parser.add_argument("-v", "--verbose", action="store_true", help="print the screens")
    parser.add_argument(
        "--patience", type=float, default=SEEN_SECONDS, metavar="SECONDS", help="time limit for the screens"
    )
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.names if name not in SCENES]:
        parser.error(f"unknown incident {unknown[0]}; choose from {', '.join(SCENES)}")
    print(machine())
    results = []
    with browser_page() as page:
        for name in arguments.names or SCENES:
            with tempfile.TemporaryDirectory(prefix="incident-") as folder:
                results.append(play(SCENES[name], page, Path(folder), patience=arguments.patience))
            if arguments.verbose:
                for screen, texts in results[-1].texts.items():
                    print(f"\n--- {name}: {screen}", *texts, sep="\n")
                print(f"\n--- {name}: output of the command\n{results[-1].said}", flush=True)
    show(results)
    return 0 if all(result.well for result in results) else 1


if __name__ == "__main__":
    sys.exit(main())
