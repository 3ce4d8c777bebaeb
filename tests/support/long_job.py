"""A job that ends when a test tells it to, and not before."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil

from tests.support.nodes import wait_until

# Reads a pipe that nobody has opened yet, so it costs nothing while it waits.
PROGRAM = "import sys; open(sys.argv[1] + '.began', 'w').close(); open(sys.argv[1]).read()"


class LongJob:
    """Given to a node by way of `ask`, which takes a method, a path and a body and answers status and JSON."""

    def __init__(self, ask: Callable[..., tuple[int, Any]], folder: Path) -> None:
        self._ask, self._go = ask, folder / "go"
        os.mkfifo(self._go)
        command = [sys.executable, "-S", "-c", PROGRAM, str(self._go)]
        status, told = ask("POST", "/jobs", {"command": command, "requires": {"cpus": 1}})
        assert status == 201, told
        self.id = told["id"]
        wait_until(Path(f"{self._go}.began").exists)
        # By its words: in a container of its own it has another number than here.
        self.process = next(p for p in psutil.process_iter(["cmdline"]) if p.info["cmdline"] == command)

    def end(self) -> dict[str, Any]:
        """Its record, once it is completed."""
        assert self.process.is_running(), "the job's process is gone"
        with self._go.open("w"):
            pass

        def completed() -> dict[str, Any] | None:
            _, record = self._ask("GET", f"/jobs/{self.id}")
            return record if record.get("state") == "completed" else None

        return dict(wait_until(completed))
