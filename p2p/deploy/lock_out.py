"""Keeps removed hosts out: deletes their credentials, and gives them new ones only on request."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from p2p.deploy.credentials import Survey
from p2p.deploy.host_pool import HostPool
from p2p.deploy.onhost.protocol import JsonObject
from p2p.system.errors import CommandFailed

ERASE_SECONDS = 3_600.0


async def erase(
    pool: HostPool, names: Iterable[str], cluster: str, *, files: bool
) -> tuple[dict[str, JsonObject], dict[str, str]]:
    """Deletes the credentials and the queue on these stopped hosts, and with `files` the users' files.

    Returns the results of `p2p.deploy.onhost.erasure.erase`, and the reason for each host on which it failed.
    """
    results, errors = await pool.each(
        lambda host: host.order("erase", cluster=cluster, files=files, seconds=ERASE_SECONDS), names
    )
    return results, {name: str(error).removeprefix(f"{name}: ") for name, error in errors.items()}


def returning(
    pool: HostPool, survey: Survey, looks: dict[str, JsonObject], wanted: Collection[str] | None = None
) -> list[str]:
    """The chosen hosts whose nodes are locked out. Raises Failed unless they can all be readmitted.

    A forgotten line in an inventory must not give a removed machine the current token. A host therefore returns only if
    it is `wanted`, or if it is a new machine under the old name. Without `wanted`, none returns.
    """
    names = [name for name, host in pool.hosts.items() if host.plan.node_id in survey.removed]
    unwanted = ",".join(name for name in names if wanted is None or (name not in wanted and looks[name]["release"]))
    if unwanted:
        raise CommandFailed(
            f"{unwanted}: was removed from the cluster; nothing was changed on any host",
            f"delete its line in {pool.inventory.path}; or add it again: p2pctl fleet up --readmit {unwanted}",
        )
    if names and survey.serving is None:
        raise CommandFailed(
            f"{','.join(names)}: was removed, and only a running cluster can readmit it; nothing was changed",
            f"first: p2pctl fleet up --skip {','.join(names)}",
        )
    return names


async def readmit(pool: HostPool, survey: Survey, names: list[str], *, new_certificate: bool) -> None:
    """With `new_certificate`, the certificates that the hosts had when they were removed stay locked out."""
    for name in names:
        assert survey.serving is not None
        node = pool.hosts[name].plan.node_id
        await survey.serving.ask("POST", f"/nodes/{node}/readmit", {"new_certificate": new_certificate})
