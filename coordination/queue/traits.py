"""What kind of job a row is, for the kinds that have no column of their own.

A lane's text is the JSON of its jobs' requirements. Searching it saves a query or a parse for every ordinary job.
"""

from __future__ import annotations

import json

from coordination.jobs.values.services import UNLIMITED

GANG, PUBLISHES, COMPONENT = '"nodes":', '"publish_outputs"', '"part_of":['


def is_service(max_attempts: int) -> bool:
    return max_attempts == UNLIMITED


def is_interactive(lane: str) -> bool:
    """The word may also be the name of a group or label."""
    return '"interactive"' in lane and "interactive" in json.loads(lane).get("features", ())


def may_be_gang(lane: str) -> bool:
    return GANG in lane


def may_publish(lane: str) -> bool:
    return PUBLISHES in lane


def is_component(lane: str) -> bool:
    return COMPONENT in lane


def is_ordinary(max_attempts: int, lane: str) -> bool:
    """Whether a success just completes the job: it is no service, gang or component, and publishes nothing."""
    return max_attempts != UNLIMITED and GANG not in lane and PUBLISHES not in lane and COMPONENT not in lane
