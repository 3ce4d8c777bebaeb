"""The filters that ``squeue`` and ``sacct`` apply to the jobs that they have read."""

from __future__ import annotations

from collections.abc import Iterable

from p2p.features.slurm.in_job import lists
from p2p.features.slurm.queries.job_fields import Job
from p2p.features.slurm.queries.querying import Several, words
from p2p.system.errors import Usage


def matching(jobs: Iterable[Job], nodes: Several, **fields: Several) -> list[Job]:
    """The jobs that have one of the given values in each field, and one of the `nodes`. Raises Usage."""
    wanted = {field: set(words(values)) for field, values in fields.items() if values}
    found = [job for job in jobs if all(job.text(field) in values for field, values in wanted.items())]
    names = set(hosts(nodes, "--nodelist"))
    return [job for job in found if not names.isdisjoint(job.nodes)] if nodes else found


def hosts(values: Several, option: str) -> list[str]:
    """Expands host lists. Raises Usage."""
    try:
        return lists.hosts(",".join(values or ()))
    except ValueError as error:
        raise Usage(f"{option}: {error}") from None
