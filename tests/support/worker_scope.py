"""What a worker's credential may do: a row for every call to the leader, and for every route that is open to it.

Every other route of `route_policies.txt` must refuse it. The lab runs the same rows against a real pool machine.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.jobs.features import CURRENT, OF_MACHINE
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from coordination.scheduling.fit import Offer
from p2p.worker.dispatcher_client import capacity_message
from tests.support.route_policies import ROLES, TABLE

# Each with the test of its limits.
OPEN_ROUTES = {
    "POST /peer/desk/{call}": "test_untrusted_calls",
    **dict.fromkeys(("GET /trees/{root}", "GET /trees/{root}/parts"), "test_untrusted_trees"),
    **{f"POST /trees/{{root}}/{verb}": "test_untrusted_trees" for verb in ("verify", "drop", "deposit", "deposited")},
    "POST /trees/deposit": "test_untrusted_trees",
    **dict.fromkeys(("GET /peer/access", "GET /peer/hello"), "test_untrusted_nodes"),
    "GET /peer/needed/{node}/{job}/{attempt}/{port}": "test_needs",
    "POST /peer/gossip": "test_untrusted",
    "GET /peer/link": "test_untrusted_tunnel",
}
DECLARED_OPEN = {" ".join(row.split()[:2]) for row in TABLE.read_text().splitlines() if "for_workers=True" in row}
CLOSED_ROUTES = [route for route, role in ROLES.items() if role and route not in OPEN_ROUTES]


class Subject(NamedTuple):
    """What a request names: a node, the first attempt of a job, that job's working directory, and a result's tree."""

    node: str
    job: str
    root: str
    result: str = "e" * 64


def room(node: str, **more: Any) -> dict[str, Any]:
    offer = Offer(node=node, cpus=1, features=CURRENT.union(OF_MACHINE), **more)
    return capacity_message(WorkerCapacity(offer, offer, 1))


def tree(root: str) -> Outputs:
    return Outputs(root, 1, 1)


def offer(job: str, root: str, rank: int = 0, nodes: int = 1) -> list[Any]:
    return [job, 1, rank, nodes, False, [[1, Snapshot(tree(root)).packed(), 0, 0, None]]]


URL = "https://data.example/x"
ENV, SECRET, IMAGE = "a value of env", "the value of a secret", "sha256:" + "1" * 64
# A call is limited to the caller's attempts, or to its own name, or is closed.
ATTEMPT, NODE, CLOSED = "attempt", "node", "closed"


class Row(NamedTuple):
    """A call about an attempt either changes it, or `reveals` a text. "" stands for the root of its files."""

    limit: str
    body: Callable[[Subject], dict[str, Any]]
    reveals: str | None = None
    status: int = 200  # of a permitted call


def _of(node: str, **more: Any) -> dict[str, Any]:
    return {"worker": node, **more}


CALLS = {
    "heartbeat": Row(ATTEMPT, lambda s: _of(s.node, first=False, beats=[[s.job, 1, 1.0, 1, 1, True, b"7", 5]])),
    "keep": Row(ATTEMPT, lambda s: _of(s.node, saved=[[s.job, 1, 5, b"7"]])),
    "finish": Row(ATTEMPT, lambda s: {"items": [[s.job, 1, s.node, True, b"7", None, 0, True, 5, "exit"]]}),
    "describe": Row(ATTEMPT, lambda s: {"keys": [[s.job, 1]]}, ENV),
    "secrets": Row(ATTEMPT, lambda s: _of(s.node, job=s.job, attempt=1), SECRET),
    "hangs": Row(ATTEMPT, lambda s: _of(s.node, reports=[[s.job, 1, 0, 1.0, 1.0, 1.0, "p"]])),
    "metrics": Row(ATTEMPT, lambda s: {"items": [[s.job, 1, b'{"loss":[1,1,1,1,1,"",null]}', []]]}),
    "logs": Row(ATTEMPT, lambda s: _of(s.node, root=s.result, items=[[s.job, 1, 0, 1, 5, True]])),
    "rungs": Row(ATTEMPT, lambda s: {"job": s.job, "attempt": 1, "values": [[1, 0.5]]}),
    "resume": Row(ATTEMPT, lambda s: {"job": s.job, "attempt": 1, "arguments": ["-r"], "warnings": ""}),
    "image": Row(ATTEMPT, lambda s: {"job": s.job, "attempt": 1, "pulled": None, "replaces": False}, IMAGE),
    "url": Row(ATTEMPT, lambda s: {"job": s.job, "attempt": 1, "url": URL, "found": [s.root, "", True]}, ""),
    "resume_checks": Row(ATTEMPT, lambda s: {"items": [[s.job, 1, False, "'a'", "", 0, ""]]}),
    "notes": Row(ATTEMPT, lambda s: _of(s.node, clock_ms=5, items=[[s.job, 1, {"started": 5}]])),
    "snapshots": Row(ATTEMPT, lambda s: {"offers": [offer(s.job, s.result)], "copying": [False]}),
    "holders": Row(ATTEMPT, lambda s: {"roots": [s.root]}, ""),
    "needed_files": Row(ATTEMPT, lambda s: {"roots": [s.root]}, ""),
    "missing_files": Row(ATTEMPT, lambda s: {"roots": [s.root]}, ""),
    "claim": Row(NODE, lambda s: _of(s.node, wait_seconds=0, **room(s.node))),
    "room": Row(NODE, lambda s: room(s.node)),
    "leave": Row(NODE, lambda s: _of(s.node, seconds=60.0)),
    "probes": Row(NODE, lambda s: _of(s.node, listener=[20_000, b"key", ["127.0.0.1"]])),
    "routes": Row(NODE, lambda s: _of(s.node, results=[])),
    "components": Row(NODE, lambda s: _of(s.node, reports=[[s.job, 1, "network", True, [], [], False]])),
    "edition": Row(
        NODE, lambda s: _of(s.node, announcement=[s.job, 1, 0, "models", "", 1, [s.result], "", 0, 0, [0, 0]])
    ),
    "editions": Row(NODE, lambda s: _of(s.node, poll=[s.job, 1, "models", {"copy0": [1, 1, 1]}, []])),
    "window": Row(NODE, lambda s: _of(s.node, job=s.job, attempt=1, path="models", has=""), status=422),  # no service
    "published": Row(NODE, lambda s: _of(s.node, job=s.job, attempt=1)),
    "publish": Row(NODE, lambda s: _of(s.node, job=s.job, attempt=1, saves=[]), status=422),
    "hints": Row(NODE, lambda s: _of(s.node)),
    "files": Row(NODE, lambda s: {"report": [s.node, "life", 1, [], [], True, False]}),
    "cache": Row(NODE, lambda s: {"report": [s.node, True, [], []]}),
    "cache_turn": Row(NODE, lambda s: {"request": [s.node, "key", "done", []]}),
    "surplus_files": Row(NODE, lambda s: {"node": s.node, "roots": [s.root], "named": True}),
    "old_snapshots": Row(NODE, lambda s: {"node": s.node}),
    "departure": Row(NODE, lambda s: {"node": s.node, "remaining": None, "removal_ms": 0}),
    "drop_snapshots": Row(CLOSED, lambda s: {"node": s.node, "items": [[s.job, 0, 1]]}),
    "next_versions": Row(CLOSED, lambda s: _of(s.node, names=["model"])),
    "tree_rights": Row(CLOSED, lambda s: {"node": s.node, "root": s.root, "attempts": []}),
    "may_connect": Row(CLOSED, lambda s: {"node": s.node, "job": s.job, "port": 2_000}),
    "deposit": Row(CLOSED, lambda s: {"node": s.node, "root": s.root, "holder": s.node}),
}
