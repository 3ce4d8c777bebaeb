"""A separate checkout for tests that follow a docs page from its first line. `scripts/` work there, and the processes
that they start are killed at teardown.

It differs from a reader's checkout in three ways. It uses the test run's environment, so `scripts/setup` does nothing.
Its Python is already started (`tests.runbook.interpreter`). It uses free ports, because those of the page may be taken.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.runbook import interpreter
from tests.support.nodes import ROOT, wait_until
from tests.support.ports import free_port

PORTS = ("9101", "9102", "9103")
TREE = ("p2p", "coordination", "config", "tests", "app.py", "pyproject.toml")


@contextmanager
def checkout(folder: Path) -> Iterator[Path]:
    """Create a checkout from symlinks, with its own data and logs."""
    for name in TREE:
        (folder / name).symlink_to(ROOT / name)
    # The demo stores its data beside its source, and the README's first command leaves its results there.
    shutil.copytree(ROOT / "examples", folder / "examples", ignore=shutil.ignore_patterns("out"))
    (folder / "scripts").mkdir()
    for script in (ROOT / "scripts").iterdir():
        if script.name != "setup":
            (folder / "scripts" / script.name).symlink_to(script)
    (folder / "scripts/setup").write_text("#!/bin/sh\n")
    (folder / "scripts/setup").chmod(0o755)
    (folder / ".venv/bin").mkdir(parents=True)
    interpreter.install(folder / ".venv/bin")
    (folder / ".venv/bin/activate").write_text(f'PATH="{folder}/.venv/bin:$PATH"\n')
    try:
        yield folder
    finally:
        wait_until(lambda: not end(folder))


def end(home: Path) -> list[int]:
    """Kill every process that runs in the checkout or in its nodes' job folders, and return their pids."""
    found = []
    links = (Path(folder, "jobs") for folder, _, _ in os.walk(home / "data"))
    folders = (f"{home}/", *(f"{link.readlink().parent}/" for link in links if link.is_symlink()))
    for process in Path("/proc").glob("[0-9]*"):
        try:
            here = str((process / "cwd").readlink())
        except OSError:
            continue  # it has exited or belongs to another user
        if f"{here}/".startswith(folders):
            found.append(int(process.name))
            os.kill(found[-1], signal.SIGKILL)
    return found


def on_free_ports(script: str) -> str:
    """Return the script with free ports substituted."""
    for port in PORTS:
        script = re.sub(rf"\b{port}\b", str(free_port()), script)
    return script


def move_default_port(here: Path) -> int:
    """`run` starts a node only at the default address, which may be taken on this machine. Returns the port."""
    port = free_port()
    code = f"import coordination.http.target as t; t.LOCAL_URL = 'http://127.0.0.1:{port}'; "
    python = here / ".venv/bin/python"
    first, rest = python.read_text().split("\n", 1)
    moved = (
        f'case "$3" in *p2p.p2pctl*) code={shlex.quote(code)}$3; shift 3; exec "{sys.executable}" -I -c "$code" "$@"'
    )
    python.write_text(f"{first}\n{moved} ;; esac\n{rest}")
    return port
