"""``python -m p2p.runner``: starts the daemon of ``$P2P_RUNNER_DIR``. ``--list DIR`` prints a runner's records.

The parent exits with 0 once its child listens, or with 1 if the child dies. It forks before any imports start threads.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path


def main() -> int:
    if sys.argv[1:2] == ["--list"] and len(sys.argv) == 3:
        return list_records(Path(sys.argv[2]))
    directory = os.environ.pop("P2P_RUNNER_DIR", None)
    if directory is None:
        sys.stderr.write("P2P_RUNNER_DIR is not set; the node starts its runner automatically\n")
        return 2
    ready_fd, child_fd = os.pipe()
    if os.fork():
        os.close(child_fd)
        return 0 if os.read(ready_fd, 1) else 1
    os.close(ready_fd)

    # asyncio imports ssl if it can. That takes 4 MB of memory, and a Unix socket does not need it.
    sys.modules["ssl"] = None  # type: ignore[assignment]
    from p2p.runner.serve import run

    def ready() -> None:
        with suppress(BrokenPipeError):  # the node has stopped waiting, and connects later
            os.write(child_fd, b"1")
        os.close(child_fd)

    return run(Path(directory), ready)


def list_records(directory: Path) -> int:
    """Prints the running and unacknowledged attempts. Imports little, because `p2pctl fleet` polls with this."""
    import apsw

    from p2p.runner.address import RECORDS_NAME

    columns = "job, attempt, state, pid, exit_code, signal, reason, command"
    database = apsw.Connection(str(directory / RECORDS_NAME), flags=apsw.SQLITE_OPEN_READONLY)
    sys.stdout.write(columns.replace(", ", "\t") + "\n")
    for row in database.execute(f"SELECT {columns} FROM attempts ORDER BY job, attempt"):  # noqa: S608
        sys.stdout.write("\t".join("" if value is None else str(value) for value in row) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
