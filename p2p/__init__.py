"""A node of the cluster, its command line (`cli`) and its Python SDK (`client`).

`main` runs a node, and `node` lists its parts in start order. A job enters through `api`, is replicated by `raft` and
`cluster`, is claimed by a loop in `loops`, is prepared by `worker` and runs under `runner`. Jobs, the queue and
scheduling are defined in `coordination`, which imports nothing from here. docs/architecture.md lists every package.

The runner imports this package and must stay small, so the SDK's names below are imported lazily.
"""

from typing import TYPE_CHECKING, Any

from p2p.startup import moved_programs

if TYPE_CHECKING:
    from p2p.client.aio import AsyncClient
    from p2p.client.client import Client
    from p2p.client.in_job import report

__all__ = ["AsyncClient", "Client", "report"]
_PLACES = {"AsyncClient": "p2p.client.aio", "Client": "p2p.client.client", "report": "p2p.client.in_job"}
moved_programs.install()


def __getattr__(name: str) -> Any:
    if name not in _PLACES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    return getattr(import_module(_PLACES[name]), name)
