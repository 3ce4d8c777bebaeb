"""Generates docs/reference/warnings.md from the catalogue of warnings."""

from __future__ import annotations

from coordination.job_warnings import CATALOGUE
from p2p.reference.fields import table

HEAD = """# Warnings

This page is generated from `coordination/job_warnings.py` (`python -m p2p.reference`).

In a job's record (`p2pctl job --json`), each item of `warning_details` and `not_retried` has a `code`, `fields` and a
`message`. Decide by the code and the fields, because messages may be reworded. Ignore codes that you do not know. A
`rule` is one of [the retry rules](retries.md). `not_retried` may be empty if no attempt was left.

The table names the fields of each code. In a gang, a warning also has `rank` and `attempt`, or `node` while that
rank runs. In an array, it has `job`. Lists have at most 20 items. Any field may be absent.

The jobs of the populator, loops and schedules get [fewer warnings](../concepts/versions.md#warnings).
"""


def page() -> str:
    rows = ([f"`{kind.code}`", kind.meaning] for kind in CATALOGUE.values())
    return "\n".join([HEAD, *table(("code", "meaning"), rows)])
