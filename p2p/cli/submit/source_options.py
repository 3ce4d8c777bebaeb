"""``submit --from`` and ``--best``: builds the job's field `from`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from coordination.jobs.received import as_record
from coordination.jobs.values import sources
from p2p.cli.client import Client
from p2p.cli.ids import full_id
from p2p.system.errors import CliError, Usage


def field_of(client: Client, words: Sequence[str] | None, best: str | None) -> dict[str, dict[str, Any]] | None:
    """`best` applies to each array among the sources. Raises CliError."""
    try:
        found = {path: {"job": full_id(client, job)} for path, job in sources.by_path(list(words or ())).items()}
    except ValueError as error:
        raise Usage(f"--from: {error}") from None
    except CliError as error:
        error.sentence = f"--from: {error.sentence}"
        raise
    if best is not None:
        arrays = [source for source in found.values() if "counts" in as_record(client.get(f"/jobs/{source['job']}"))]
        if not arrays:
            raise Usage("--best: requires an array in --from", "p2pctl submit --from ARRAY:model --best val -- …")
        for source in arrays:
            source["best"] = best
    return found or None
