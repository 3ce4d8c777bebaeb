"""The notifications of jobs, and where they are sent."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.responses import AsOf, At, says

DeliveryState = Literal["pending", "sent", "failed"]


class Delivery(TypedDict):
    """The delivery of a notification to one destination."""

    to: Annotated[str, says("the destination, or `-` if the notification has none")]
    state: DeliveryState
    error: Annotated[str | None, says("why the last try failed")]


class JobNotification(TypedDict):
    """A message about a job or an array."""

    job: str
    event: Literal["begin", "end", "fail", "warning"]
    at: At
    message: str
    state: Annotated[DeliveryState, says("pending while any delivery is retried; failed if any has failed")]
    deliveries: list[Delivery]


class UserNotifications(TypedDict):
    """The destinations and the newest notifications of one user."""

    user: str | None
    email: Annotated[str | None, says("the user's stored address")]
    destinations: Annotated[list[str], says("where notifications go if the job names no address")]
    problems: Annotated[list[str], says("why no e-mail can be sent")]
    notifications: Annotated[list[JobNotification], says("newest first")]
    as_of: NotRequired[AsOf]
