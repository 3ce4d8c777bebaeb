"""The responses of ``/quotas``."""

from __future__ import annotations

from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from coordination.responses import AsOf, says


class QuotaLimits(TypedDict):
    """The most that a user's jobs may hold at the same time. Null means no limit."""

    gpus: float | None
    cpus: float | None
    jobs: int | None


class QuotaUsage(TypedDict):
    """The resources of a user's claimed and running jobs."""

    gpus: float
    cpus: float
    jobs: int


class UserQuota(TypedDict):
    """The quota and usage of one user."""

    user: str
    limits: QuotaLimits
    own: Annotated[list[str], says("the limits that are set for this user; the others come from the default")]
    usage: QuotaUsage
    jobs_over_quota: Annotated[int, says("number of pending jobs that the quota holds back")]


class QuotaList(TypedDict):
    """All quotas."""

    default: QuotaLimits
    users: Annotated[list[UserQuota], says("the users who have a quota, or running or pending jobs")]
    warning: NotRequired[Annotated[str, says("after a change: that no user has this name")]]
    as_of: NotRequired[AsOf]
