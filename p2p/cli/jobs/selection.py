"""The arguments and options by which several commands select jobs."""

from __future__ import annotations

from typing import Annotated

from p2p.cli.call import argument, option
from p2p.cli.complete import a_group, a_job, a_kind

PARTS = "ARRAY.INDEX selects a run of an array, and JOB/NAME a component."

Id = Annotated[str, argument("ID", f"Name, number or id of a job or array, or `last`. {PARTS}", a_job)]
Ids = Annotated[
    list[str],
    argument("ID…", f"Names, numbers or ids of jobs or arrays, or `last`. {PARTS}", a_job),
]
Kind = Annotated[
    str | None, option("--kind", "KIND", "Only jobs of this kind (a job template in config/jobs.yaml).", a_kind)
]
Group = Annotated[str | None, option("--group", "GROUP", "Only jobs of this group.", a_group)]
