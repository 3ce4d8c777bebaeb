"""The modification times of the files in outputs and versions (`coordination.jobs.values.file_times`).

Equal trees may have different times, so a row belongs to an attempt or a version and not to a root. Triggers delete it
with that owner. Its `root` names the tree that has the times, if there is one, and keeps that tree on the nodes.
"""

from __future__ import annotations

from coordination.jobs.values import file_times
from coordination.queue.rows import RunStatement

# A column for a query of the table ``files``. It is empty for a version without times.
OF_VERSION = "coalesce((SELECT times FROM version_times t WHERE t.name = files.name AND t.version = files.version), '')"


def put_for_outputs(run: RunStatement, seq: int, attempt: int, rank: int, text: str) -> None:
    """Ignores a text that is empty or invalid."""
    if text := file_times.valid(text):
        row = seq, attempt, rank, text, file_times.root_of(text)
        run("INSERT OR REPLACE INTO output_times VALUES (?,?,?,?,?)", row)


def put_for_version(run: RunStatement, name: str, version: int, text: str) -> None:
    """Likewise."""
    if text := file_times.valid(text):
        run("INSERT OR REPLACE INTO version_times VALUES (?,?,?,?)", (name, version, text, file_times.root_of(text)))
