"""What the API sends about a pending job's finding, beside its message. `received` reads it."""

from __future__ import annotations

from typing import Annotated

from typing_extensions import TypedDict

from coordination.findings.finding import Finding
from coordination.responses import says


class Diagnosis(TypedDict):
    """The reason why a job is pending, for programs. Later releases may add codes."""

    code: Annotated[str, says("the kind of reason, such as `fits_nowhere`, `busy` or `over_quota`")]
    lacks: Annotated[list[str], says("what nodes lack for the job, such as `cpus`, `memory`, `disk` or `gpus`")]
    details: Annotated[list[str], says("the unmet requirements, as the message words them")]


def diagnosis_of(finding: Finding) -> Diagnosis:
    return {"code": finding.code, "lacks": sorted(finding.lacks), "details": list(finding.details)}
