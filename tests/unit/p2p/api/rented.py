"""Two in-process nodes, of which `a` leads, and two workers with a job each. Only ``rented`` is untrusted."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgpack
import pytest

from coordination.leader.dispatcher import Dispatcher
from p2p.access import cluster_token, untrusted
from p2p.access.records import RecordChange
from p2p.worker.dispatcher_client import DispatcherClient
from tests.support.worker_scope import ENV, IMAGE, SECRET, URL, Subject, room
from tests.unit.p2p.api.boxes import TOKEN, Answer, Box, Boxes, boxes
from tests.unit.p2p.transfer.trees import kept

CREDENTIAL = untrusted.PREFIX + "only-tests-have-this"


class Rented:
    """`own` is the job of ``rented``, and `other` that of the worker ``theirs``. Node `b` has their files."""

    own: Subject
    other: Subject

    def __init__(self, nodes: Boxes, folder: Path) -> None:
        self.nodes, self.folder = nodes, folder

    @property
    def leader(self) -> Dispatcher:
        return self.nodes.leader.dispatcher

    async def ask(self, box: Box, method: str, path: str, raw: bytes | None = None, token: str = CREDENTIAL) -> Answer:
        headers = {"Authorization": f"Bearer {token}"} | ({"Content-Type": "application/octet-stream"} if raw else {})
        return await box.ask(method, path, {} if method == "POST" else None, raw=raw, headers=headers)

    async def call(self, name: str, body: Any, token: str = CREDENTIAL) -> Answer:
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/msgpack"}
        found = await self.nodes.leader.ask("POST", f"/peer/desk/{name}", raw=msgpack.packb(body), headers=headers)
        return found._replace(body=msgpack.unpackb(found.body)) if isinstance(found.body, bytes) else found

    async def admin(self, method: str, path: str, body: Any = None) -> Any:
        found = await self.nodes.leader.ask(method, path, body, headers={"Authorization": f"Bearer {TOKEN}"})
        assert found.status in (200, 201), found.body
        return found.body

    async def claim(self, node: str) -> list[dict[str, Any]]:
        body = {"worker": node, "wait_seconds": 0, **room(node)}
        return (await self.call("claim", body, CREDENTIAL if node == "rented" else TOKEN)).body["jobs"]

    async def start(self, node: str, **job: Any) -> Subject:
        root = kept(self.nodes.b.files.store, self.folder / "code" / node, {"train.py": f"code of {node}".encode()})
        await self.admin("POST", "/jobs", {"command": ["true"], "working_dir": root, **job})
        (claimed,) = await self.claim(node)
        return Subject(node, claimed["id"], root)

    async def finish(self, subject: Subject, **fields: Any) -> Answer:
        item = {"id": subject.job, "attempt": 1, "worker": subject.node, "ok": True, "result": None, "error": None}
        item |= {"exit_code": 0, "retryable": True, "started_ms": 5, "cause": "exit", "gpu_memory_mb": 0}
        item |= dict.fromkeys(("checkpoint", "outputs", "saved", "metrics")) | fields
        return await self.call(
            "finish", {"items": [[*item.values()]]}, CREDENTIAL if subject.node == "rented" else TOKEN
        )


@pytest.fixture
async def rented(tmp_path: Path) -> AsyncIterator[Rented]:
    async with boxes(tmp_path, "a b", token=TOKEN) as nodes:
        await nodes.elect(nodes.a)
        for box in (nodes.a, nodes.b):
            box.files.leader = DispatcherClient(box.name, box.dispatcher, box.leadership, box.peers)
        record = {"digest": cluster_token.digest(CREDENTIAL), "pool": "far", "labels": {"site": "far"}}
        await nodes.a.context.access.change(
            RecordChange(untrusted.KIND, "rented", record), RecordChange("pool", "far", {"released_secrets": ["/KEY"]})
        )
        made = Rented(nodes, tmp_path)
        await made.admin("POST", "/secrets/KEY?shared=1", {"value": SECRET})
        job = {"env": {"A": ENV}, "secrets": ["KEY"], "image": "train:1", "array": "1", "stop_early": "loss"}
        job["inputs"] = {"data": URL}
        made.own, made.other = await made.start("rented", **job), await made.start("theirs", **job)
        for side in (made.own, made.other):
            pulled = {"job": side.job, "attempt": 1, "pulled": [IMAGE, IMAGE, "theirs"], "replaces": False}
            assert (await made.call("image", pulled, TOKEN)).body["pin"]
        yield made
