"""The node: who may write, in what order, and how the work gets done on this machine.

Folders, in the order in which a job passes through them:

- `cli`: ``p2pctl``, a person's orders, sent to any node.
- `api`: the HTTP API; `forward` passes a request on to the leader.
- `raft`: the journal. Who leads, which entries are committed, where they are stored.
- `cluster`: the node among others. Who is alive, the links between nodes, how a cluster begins and who votes.
- `loops`: background work, one file a loop: pull jobs, reap lost ones, keep the queue stocked.
- `worker`: what this machine has, what is free, and what a job's process gets.
- `files`: the format of a folder, and how it is sent and fetched. `filestore`: how nodes store and replicate folders.
- `engines`: starts Dask, Ray and torchrun in jobs.
- `runner`: the process beside the node that starts, watches and ends jobs. It outlives the node.
- `status`, `metrics`, `alerting`: what a node reports to people, to Prometheus and to a receiver of alerts.
- `client`: ``from p2p import Client``, the cluster from a Python program.
- `deploy`: installs, starts and upgrades nodes over ssh. `startup`: before a node runs, and when it has died.

`main` starts a node, `node` puts its parts together. What the work *is* lives in `coordination`, which imports nothing
from here. docs/architecture.md has the whole map, with the file that decides each question.

The runner imports this package too and must stay small, so nothing is imported on this page before somebody asks for
it.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from p2p.client.aio import AsyncClient
    from p2p.client.client import Client
    from p2p.client.in_job import report

__all__ = ["AsyncClient", "Client", "report"]
_PLACES = {"AsyncClient": "p2p.client.aio", "Client": "p2p.client.client", "report": "p2p.client.in_job"}


def __getattr__(name: str) -> Any:
    if name not in _PLACES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    return getattr(import_module(_PLACES[name]), name)
