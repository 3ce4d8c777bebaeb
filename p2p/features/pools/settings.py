"""What an admin can set for a pool, and how that becomes its record."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field, ValidationError

from config import secret_names
from coordination.errors import InvalidInput
from coordination.jobs.field_types import Number, Seconds, SecretName, StrictModel, Whole
from coordination.jobs.validation import first_problem
from coordination.pools.names import POOL_NAME
from coordination.pools.records import MachinePool, OfferedResources
from coordination.pools.resources import PoolResources
from p2p.features.pools.node_options import merged
from p2p.features.pools.providers import PROVIDERS

MOST_NODES = 1_000
YEAR_SECONDS = 365 * 86_400
MaxNodes = Annotated[Whole, Field(ge=0, le=MOST_NODES, description="maximum number of machines at the same time")]
Money = Annotated[Number, Field(ge=0, le=1e12)]
Variable = Annotated[str, Field(pattern=f"^{secret_names.NAME.pattern}$")]
_DEFAULTS = MachinePool(name="", provider="", resources=OfferedResources(cpus=1), max_nodes=0)


class _Settings(StrictModel):
    idle_seconds: Seconds = Field(
        _DEFAULTS.idle_seconds, ge=0, le=YEAR_SECONDS, description="time without jobs after which a node is released"
    )
    join_seconds: Seconds = Field(
        _DEFAULTS.join_seconds, ge=1, le=86_400, description="time that a started machine has to join the cluster"
    )
    wall_seconds: Annotated[Seconds, Field(ge=1, le=YEAR_SECONDS)] | None = Field(
        None, description="lifetime of a machine"
    )
    price_per_hour: Money = Field(0, description="price of one machine, in any currency")
    budget: Money | None = Field(None, description="total spending at which the pool releases its nodes")
    options: dict[str, Any] = Field({}, max_length=64, description="the provider's options; null removes one")
    node: dict[str, Any] = Field(
        {}, max_length=64, description="how a machine installs its node; null removes an option"
    )
    trusted: bool | None = Field(
        None,
        description="whether new machines get the cluster token, and not a worker's credential; by default they do "
        "unless the cluster confines its members' jobs",
    )
    secrets: dict[Variable, SecretName] = Field(
        {}, max_length=64, description="variables of the provider's commands, each with the name of a secret"
    )


class NewPool(_Settings):
    """A pool to add."""

    name: str = Field(pattern=POOL_NAME, description="up to 24 lowercase letters, digits and hyphens")
    provider: Literal["slurm", "kubernetes", "command"] = Field(description="the system that creates its machines")
    resources: PoolResources = Field(description="what each machine offers")
    max_nodes: MaxNodes


class PoolChange(_Settings):
    """The settings to change. Those that are absent stay as they are, and so do absent options."""

    resources: PoolResources | None = Field(None, description="what each new machine offers")
    max_nodes: MaxNodes | None = Field(None, description="maximum number of machines at the same time")


def new_pool(body: NewPool, *, label: str, admin: str | None, trusted: bool = True) -> MachinePool:
    """`trusted` applies unless the body says otherwise. Raises InvalidInput."""
    return _with(replace(_DEFAULTS, label=label, trusted=trusted), body, admin)


def changed(pool: MachinePool, body: PoolChange, *, admin: str | None, has_machines: bool) -> MachinePool:
    """Raises InvalidInput. The backoff ends, because the change may have removed its cause."""
    if not body.model_fields_set:
        raise InvalidInput("(body)", "must have a setting to change")
    after = _with(replace(pool, failures=0, error="", cannot_confine=False, is_open=False), body, admin)
    for option in PROVIDERS[pool.provider].WHERE if has_machines else ():
        if after.options.get(option) != pool.options.get(option):
            raise InvalidInput(f"options.{option}", "cannot change while the pool has machines, which would be lost")
    return after


def _with(pool: MachinePool, body: NewPool | PoolChange, admin: str | None) -> MachinePool:
    given = {name: getattr(body, name) for name in body.model_fields_set}
    given = {name: value for name, value in given.items() if value is not None or name in ("budget", "wall_seconds")}
    provider = PROVIDERS[given.get("provider", pool.provider)]
    given["options"] = _options(provider.Options, _without_nulls(pool.options | body.options))
    given["node"] = _without_nulls(merged(pool.node, body.node))  # `node_options.check` validates it
    if body.resources is not None:
        given["resources"] = body.resources.as_record()
    if "secrets" in given:
        given["owner"] = admin
    pool = replace(pool, **given)
    if pool.budget is not None and not pool.price_per_hour:
        raise InvalidInput("budget", "needs a price per hour, without which the pool spends nothing")
    provider.check(pool)
    return replace(pool, notice_seconds=provider.notice_seconds(pool))


def _without_nulls(values: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value is not None}


def _options(model: type[BaseModel], values: dict[str, Any]) -> dict[str, Any]:
    try:
        model.model_validate(values, strict=False)
    except ValidationError as error:
        name, problem = first_problem(error, model)
        raise InvalidInput("options" if name == "(body)" else f"options.{name}", problem) from None
    return values
