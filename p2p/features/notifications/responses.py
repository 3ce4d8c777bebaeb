"""The response of ``/notifications``."""

from __future__ import annotations

from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.records import JobNotification
from coordination.responses import AsOf, says


class UserNotifications(TypedDict):
    """The destinations and the newest notifications of one user."""

    user: str | None
    email: Annotated[str | None, says("the user's stored address")]
    destinations: Annotated[list[str], says("where notifications go if the job names no address")]
    problems: Annotated[list[str], says("why no e-mail can be sent")]
    notifications: Annotated[list[JobNotification], says("newest first")]
    as_of: NotRequired[AsOf]
