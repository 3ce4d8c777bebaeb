"""Finds the jobs of a fleet that have warnings."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any


def warned(jobs: Iterable[Mapping[str, Any]]) -> dict[str, list[str]]:
    """The warnings of these records, by kind and id. There must be at least one record."""
    records = list(jobs)
    assert records
    return {f"{job['kind']} {job['id']}": job["warnings"] for job in records if job["warnings"]}
