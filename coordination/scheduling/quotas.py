"""Per-user limits on the GPUs, CPUs and jobs in progress, and the usage that counts against them. Pure.

Usage is counted from the planner's decision until the attempt is over, so claims that are still being committed count.
It is tracked only while some quota exists. The limits are access records of kind `KIND`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from coordination.scheduling.fit import WHOLE, Need
from coordination.scheduling.running_usage import RunningAttempt
from coordination.scheduling.shelves import ALL, Ask

KIND = "quota"
DEFAULT = "*"  # the name of the record that supplies the limits which a user's own record does not set
UNLIMITED = "unlimited"  # as a limit: the default does not apply
POPULATOR = "populator"  # the user of its jobs

_UNITS = {"gpus": "GPU", "cpus": "CPU", "jobs": "running job"}

Records = Mapping[str, Mapping[str, Any]]


class Amounts(NamedTuple):
    """In thousandths of a GPU, a core and a job."""

    gpus: int
    cpus: int
    jobs: int

    @staticmethod
    def of(need: Need) -> Amounts:
        """What one job takes on all of its nodes."""
        return Amounts(need.gpu_milli * need.nodes, need.cpu_milli * need.nodes, WHOLE)


NO_LIMITS = Amounts(ALL, ALL, ALL)


@dataclass(slots=True)
class HeldResources:
    """What the attempts of one user hold."""

    gpus: int = 0
    cpus: int = 0
    members: Counter[int] = field(default_factory=Counter)  # job number -> its attempts; a gang has several

    def add(self, attempt: RunningAttempt, n: int) -> None:
        self.gpus += n * attempt.need.gpu_milli
        self.cpus += n * attempt.need.cpu_milli
        self.members[attempt.seq] += n
        if not self.members[attempt.seq]:
            del self.members[attempt.seq]

    @property
    def amounts(self) -> Amounts:
        return Amounts(self.gpus, self.cpus, len(self.members) * WHOLE)


def account_of(user: str, kind: str) -> str:
    """Whom the results of a job count against when the disks are full. The populator's kinds are unrelated, so each
    has its own account. A loop or a schedule is a user of its own."""
    return f"kind {kind}" if user == POPULATOR else user


def usage_by_user(attempts: Iterable[RunningAttempt]) -> dict[str, HeldResources]:
    found: dict[str, HeldResources] = {}
    for attempt in attempts:
        found.setdefault(attempt.user, HeldResources()).add(attempt, 1)
    return found


class Quotas:
    """False if there are no quotas. Jobs without a user have none."""

    def __init__(self, records: Records | None = None, attempts: Iterable[RunningAttempt] = ()) -> None:
        self.records = records = records or {}
        default = records.get(DEFAULT, {})
        self._limits = {user: _limits({**default, **record}) for user, record in records.items()}
        self._default = _limits(default)
        self._usage = usage_by_user(attempts) if records else {}

    def __bool__(self) -> bool:
        return bool(self.records)

    def limits(self, user: str) -> Amounts:
        return self._limits.get(user, self._default) if user else NO_LIMITS

    def add(self, attempt: RunningAttempt, n: int) -> None:
        """Counts an attempt that begins (1) or is over (-1)."""
        usage = self._usage.get(attempt.user) or self._usage.setdefault(attempt.user, HeldResources())
        usage.add(attempt, n)
        if not usage.members:
            del self._usage[attempt.user]

    def _used(self, user: str) -> Amounts:
        usage = self._usage.get(user)
        return usage.amounts if usage is not None else Amounts(0, 0, 0)

    def left(self, user: str) -> Amounts:
        most, used = self.limits(user), self._used(user)
        return Amounts(max(most[0] - used[0], 0), max(most[1] - used[1], 0), max(most[2] - used[2], 0))

    def allows(self, user: str, need: Need) -> bool:
        """Whether the user may start a job with this need now."""
        left, asked = self.left(user), Amounts.of(need)
        return asked[0] <= left[0] and asked[1] <= left[1] and asked[2] <= left[2]

    def capped(self, user: str, limits: list[Ask]) -> list[Ask]:
        """Lowers upper bounds on a lane's request (`shelves`) to what the user has left."""
        left = self.left(user)
        if left.jobs < WHOLE:
            return []
        most = Ask(cpu_milli=left.cpus, gpus=max(left.gpus // WHOLE, 1), share=left.gpus)
        return [Ask(*map(min, limit, most)) for limit in limits]

    def never_allows(self, user: str, need: Need) -> tuple[str, str] | None:
        """The resource and a message, if the job exceeds the quota even when the user runs nothing else."""
        for resource, asked, most in zip(Amounts._fields, Amounts.of(need), self.limits(user), strict=True):
            if asked > most:
                needs = "" if resource == "jobs" else f"the job needs {_shown(asked, resource)}{_in_all(need)}, but "
                return resource, f"{needs}{self._named(user, resource)} is {_shown(most, resource)}"
        return None

    def why(self, user: str, need: Need) -> str | None:
        """Why the quota holds back a job now, or None if it does not."""
        if never := self.never_allows(user, need):
            return f"waits for quota, which an admin must raise: {never[1]}"
        columns = (Amounts._fields, Amounts.of(need), self.left(user), self._used(user), self.limits(user))
        for resource, asked, left, used, most in zip(*columns, strict=True):
            if asked > left:
                needs = "" if resource == "jobs" else f", and the job needs {_number(asked)}{_in_all(need)}"
                quota = f"{self._named(user, resource)} is {_shown(most, resource)}"
                return f"waits for quota: {quota}, with {_number(used)} in use{needs}"
        return None

    def _named(self, user: str, resource: str) -> str:
        return f"the quota of {user}" if resource in self.records.get(user, ()) else f"the default quota for {user}"


def _limits(record: Mapping[str, Any]) -> Amounts:
    values = (record.get(resource, UNLIMITED) for resource in Amounts._fields)
    return Amounts(*(ALL if value == UNLIMITED else round(value * WHOLE) for value in values))


def _number(milli: int) -> str:
    return f"{milli / WHOLE:.12g}"


def _shown(milli: int, resource: str) -> str:
    return f"{_number(milli)} {_UNITS[resource]}{'s' * (milli != WHOLE)}"


def _in_all(need: Need) -> str:
    return f" on its {need.nodes} nodes" if need.nodes > 1 else ""
