"""The alerts about pools."""

from __future__ import annotations

from collections.abc import Mapping

from coordination.alert_catalogue import POOL_BUDGET, POOL_FAILING, POOL_PAUSED, POOL_UNRELEASED, AlertName
from coordination.pools import limits, losses, names
from coordination.pools.facts import PoolFacts
from coordination.pools.records import MachinePool, RentedMachine

PATIENCE_MS = 60_000  # how long a problem that may pass lasts before it is an alert


class PoolTroubles:
    """Belongs to one term."""

    def __init__(self) -> None:
        self._since: dict[str, int] = {}

    def alerts(
        self, facts: PoolFacts, list_errors: Mapping[str, str], obstacles: Mapping[str, str], pool_nodes: list[str]
    ) -> dict[AlertName, str]:
        """`obstacles` says why a machine cannot be released. `pool_nodes` are the running nodes of any pool."""
        before, self._since = self._since, {}

        def lasts(key: str) -> bool:
            self._since[key] = before.get(key, facts.now_ms)
            return facts.now_ms - self._since[key] >= PATIENCE_MS

        found = {}
        for name, pool in facts.pools.items():
            machines = [machine for machine in facts.machines.values() if machine.pool == name]
            for machine in machines:
                if (
                    (listed := facts.listed(machine)) is not None
                    and listed.may_be_stuck
                    and lasts(f"stuck {machine.name}")
                ):
                    found[POOL_FAILING.about(name)] = f"pool {name}: {machine.name} may never start: {listed.message}"
            if (why := losses.why_paused(pool)) and not pool.removing:
                found[POOL_PAUSED.about(name)] = f"pool {name} is paused: {why}"
            if pool.error:
                found[POOL_FAILING.about(name)] = f"pool {name}: {pool.error}. See p2pctl nodes pools"
            if name in list_errors and lasts(f"list {name}"):
                found[POOL_FAILING.about(name)] = (
                    f"pool {name} cannot list its machines, so it requests none: {list_errors[name]}"
                )
            if budget := _budget(pool, machines, facts.now_ms):
                found[POOL_BUDGET.about(name)] = budget
            problems = [(machine.name, obstacles.get(machine.name, "")) for machine in machines]
            strays = (
                node for node in pool_nodes if node not in facts.machines and names.is_ours(node, name, facts.label)
            )
            problems += [(node, "its node still runs, although the provider does not list it") for node in strays]
            if lasting := [f"{machine}: {problem}" for machine, problem in problems if problem and lasts(machine)]:
                more = f" (and {len(lasting) - 1} more)" if len(lasting) > 1 else ""
                found[POOL_UNRELEASED.about(name)] = f"pool {name} cannot release {lasting[0]}{more}"
        return found


def _budget(pool: MachinePool, machines: list[RentedMachine], now_ms: int) -> str:
    spent = limits.spent(pool, machines, now_ms)
    if pool.budget is None or pool.removing or spent < limits.NEAR_BUDGET * pool.budget:
        return ""
    effect = ", and requests no more nodes" if spent >= pool.budget else ""
    return (
        f"pool {pool.name} has spent {spent:,.2f} of its budget of {pool.budget:,.2f}{effect}. "
        f"To raise it: p2pctl nodes pools set {pool.name} --budget AMOUNT"
    )
