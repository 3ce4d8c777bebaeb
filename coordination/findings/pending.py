"""The codes of the reasons why a job is pending. `coordination.scheduling.pending_reasons` finds most of them."""

from __future__ import annotations

from collections.abc import Iterable

from coordination.findings.finding import Finding, Level

# The job would not start on the present nodes even if they were all idle.
FITS_NOWHERE = "fits_nowhere"  # no node meets its requirements
TOO_FEW_NODES = "too_few_nodes"  # a gang needs more nodes than meet them
NO_ROUTE = "no_route"  # enough nodes meet them, but those cannot connect to each other
COMPONENTS_DO_NOT_FIT = "components_do_not_fit"  # another component fits nowhere, or they do not fit together
NEVER_STARTS = frozenset({FITS_NOWHERE, TOO_FEW_NODES, NO_ROUTE, COMPONENTS_DO_NOT_FIT})

# No node takes any job.
NO_WORKER = "no_worker"  # none has asked for work yet
WORKERS_SILENT = "workers_silent"
WORKERS_MARKED = "workers_marked"  # all are cordoned or draining

OVER_QUOTA = "over_quota"
BUSY = "busy"  # other jobs use the resources that it needs
FITS_NOW = "fits_now"  # it only waits for its turn
WAITS = "waits"  # for something else, such as an absent node, a reservation or a machine of a pool

# What a node can lack for a job, in `Finding.lacks`. Other requirements, such as labels, have no code.
CPUS = "cpus"
MEMORY = "memory"
DISK = "disk"
GPUS = "gpus"
UPGRADE = "upgrade"  # the node's release does not have a feature that the job needs
CONFINEMENT = "confinement"  # the node cannot hold a member's job or untrusted code
SECRETS = "secrets"  # the job's secrets are not released to the node
HAVE_REMEDY = frozenset({UPGRADE, CONFINEMENT, SECRETS})  # their texts name a command, so they are always shown


def reason(code: str, says: str, lacks: Iterable[str] = (), details: Iterable[str] = ()) -> Finding:
    level = Level.PROBLEM if code in NEVER_STARTS else Level.OK
    return Finding(code, level, says, lacks=frozenset(lacks), details=tuple(details))
