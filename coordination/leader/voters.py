"""The one gate of a release: whatever it adds starts when all voters run it (`coordination.releases`). Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from coordination.errors import Refused
from coordination.jobs import fields
from coordination.jobs.names import shortened_list
from coordination.releases import LEVEL, PREVIOUS_LEVEL, PREVIOUS_RELEASE


class Voters(NamedTuple):
    """Whether all voters run this release. `outdated` are those that are known not to."""

    are_upgraded: bool
    outdated: tuple[str, ...] = ()

    @property
    def level(self) -> int:
        """The level of the entries that all of them read."""
        return LEVEL if self.are_upgraded else PREVIOUS_LEVEL

    def require_upgrade(self, what: str) -> None:
        """Raises Refused for a request that needs this release: 409, or 503 while that of a voter is unknown. `what`
        is the subject of the message."""
        if self.are_upgraded:
            return
        problem = f"{what} can be used once every voter is upgraded"
        if not self.outdated:
            raise Refused(503, f"{problem}, and the release of a voter is not known yet; nothing was done")
        raise Refused(409, f"{problem}; upgrade these from {PREVIOUS_RELEASE}: {shortened_list(self.outdated)}")

    def check_fields(self, of_job: Iterable[str], of_requires: Iterable[str]) -> None:
        """Like `require_upgrade`, for a job that sets these fields. The previous release rejects even a default."""
        if new := fields.NEW.intersection([*of_job, *(f"requires.{name}" for name in of_requires)]):
            self.require_upgrade(f"the field `{min(new)}`")


UPGRADED = Voters(are_upgraded=True)
