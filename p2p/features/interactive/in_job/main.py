"""``p2p-interactive``, the main process of a shell or a notebook.

- ``p2p-interactive shell [COMMAND…]`` runs the command or the user's shell in a `shared_terminal`.
- ``p2p-interactive notebook`` runs JupyterLab (`notebook`).
- ``p2p-interactive address``, run inside a notebook's job, prints its port and token as JSON.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence

from p2p.features.interactive.in_job import entry, terminals
from p2p.worker.task_hosting import processes

USAGE = "usage: p2p-interactive shell [COMMAND...] | notebook | address\n"


def main() -> int:
    match sys.argv[1:]:
        case ["address"]:
            from p2p.features.interactive.in_job import notebook

            return notebook.print_address()
        case ["shell", *_] | ["notebook"]:
            return asyncio.run(_run(sys.argv[1], sys.argv[2:]))
    sys.stderr.write(USAGE)
    return 2


async def _run(mode: str, command: Sequence[str]) -> int:
    processes.supervise(entry.stopping, hang_up=mode == "shell")
    entry.last_input()
    warning = asyncio.create_task(terminals.show_idle_warnings())
    try:
        if mode == "shell":
            from p2p.features.interactive.in_job.shared_terminal import SharedTerminal

            code = await SharedTerminal(command).run()
        else:
            from p2p.features.interactive.in_job import notebook

            code = await notebook.run()
        if entry.stopping.is_set():  # they may still be saving
            await processes.until_gone(processes.descendants)
        return code
    finally:
        warning.cancel()
