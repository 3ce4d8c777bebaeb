"""A job that runs until the test lets it exit."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil

from tests.support.nodes import wait_until

# Blocks on a FIFO that has no writer yet, so it uses no CPU while it waits.
PROGRAM = "import sys; open(sys.argv[1] + '.began', 'w').close(); open(sys.argv[1]).read()"


class LongJob:
    """Submitted through `ask`, which takes a method, a path and a body and returns the status and JSON."""

    def __init__(self, ask: Callable[..., tuple[int, Any]], folder: Path) -> None:
        self._ask, self._go = ask, folder / "go"
        os.mkfifo(self._go)
        command = [sys.executable, "-S", "-c", PROGRAM, str(self._go)]
        # On a busy machine, the restart of its node can take longer than a lease.
        status, told = ask("POST", "/jobs", {"command": command, "requires": {"cpus": 1}, "lost_after_seconds": 3600})
        assert status == 201, told
        self.id = told["id"]
        wait_until(Path(f"{self._go}.began").exists)
        # Find it by its command line, because it has a different pid inside a container.
        self.process = next(p for p in psutil.process_iter(["cmdline"]) if p.info["cmdline"] == command)

    def end(self) -> dict[str, Any]:
        """Let the job exit, and return its record once it has completed."""
        assert self.process.is_running(), "the job's process is gone"
        with self._go.open("w"):
            pass

        def completed() -> dict[str, Any] | None:
            _, record = self._ask("GET", f"/jobs/{self.id}")
            return record if record.get("state") == "completed" else None

        return dict(wait_until(completed))
