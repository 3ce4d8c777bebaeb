"""What the populator reports about itself, for ``/populator`` and for the check of recurring work."""

from __future__ import annotations

from typing import Annotated

from typing_extensions import TypedDict

from coordination.daemon_types import DaemonState
from coordination.leader.auto_submit.population import PopulatorTarget
from coordination.responses import At, says

SWITCHED_OFF = "the leader was started with --no-populate, or with populator.enabled: false"
NOTHING_RUNS = f"no kind is populated and no loop runs: {SWITCHED_OFF}"


class PopulatorDetails(TypedDict):
    last_populate_time: At | None
    items_added_hour: int
    enabled: bool
    kinds: Annotated[dict[str, str], says("why jobs were or were not added, by kind")]
    problems: Annotated[list[str], says("what needs an operator, such as a kind whose jobs cannot be submitted")]
    definition: Annotated[str, says("which jobs.yaml is in force")]
    targets: Annotated[dict[str, PopulatorTarget], says("by kind, for the kinds that the populator fills")]
    last_error: str | None
    daemon: DaemonState


class PopulatorHealth(TypedDict):
    is_healthy: bool
    message: str
    details: PopulatorDetails
