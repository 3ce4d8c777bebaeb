"""A check of windows that suits every kind of node and job."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from pathlib import Path
from typing import Any

# Prints the inode of each version's file and the files' text, and then changes the newest version.
SCRIPT = """
ls -i games/*/game; cat games/*/game
for newest in games/*; do :; done; echo changed > $newest/game
"""


def check_two_starts(p2pctl: Callable[..., Any], folder: Path, *flags: str) -> None:
    """Two jobs with these flags read overlapping windows. The second one gets the files that the first has left
    unchanged, and a new copy of the other one. `p2pctl` runs a command."""
    name = f"games-{secrets.token_hex(4)}"
    (folder / "version").mkdir()

    def run(*words: str | Path) -> str:
        said = p2pctl(*words)
        assert said.code == 0, said.err
        return str(said.out)

    def start_after(*numbers: int) -> list[str]:
        for number in numbers:
            (folder / "version/game").write_text(f"game{number}\n")
            run("files", "put", folder / "version", name)
        window = ("--input", f"{name}@last3:games", "--max-attempts", "1")
        return run("submit", "--wait", *window, *flags, "--", "sh", "-ec", SCRIPT).split()

    first, second = start_after(1, 2, 3), start_after(4)
    assert first[6:] == ["game1", "game2", "game3"]
    assert second[6:] == ["game2", "game3", "game4"]
    assert second[:2] == [first[2], "games/00000002/game"]
    assert second[2] != first[4]
