"""Simulates a thousand members in one process, which join a real node over the real gossip protocol.

Each member has its own address (127.1.x.y), its own membership core and eight GPUs, and responds to the node's probes
and requests for state and capabilities. To save CPU time, the members do not probe each other. Instead, one "herald"
member sends the node the updates that gossip would carry, including each member's announcement every 30 s. Linux only:
on other systems 127.1.x.y is not a loopback address.

Usage: python -m bench.survey.crowd --node HOST:PORT [--members N]
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import json
import random
import socket
import time
import urllib.request
from typing import Any

import aiohttp
import msgpack
from aiohttp import web

from coordination.releases import LEVEL
from p2p.cluster.membership.config import MembershipConfig
from p2p.cluster.membership.core import MembershipCore
from p2p.cluster.membership.events import Reply, Requested, SetMeta
from p2p.cluster.membership.hint import NO_LEADER
from p2p.cluster.membership.member import Member, first_record
from p2p.cluster.membership.message import Message, News, decode, encode
from p2p.cluster.transport.gossip import Gossip
from p2p.node.parts import version
from p2p.system.ids import ClusterId, DiskId, NodeId

META: dict[str, Any] = {"version": version(), "entries": LEVEL, "priority": 0, "voter": False, "protocol": 1}
ANNOUNCE_SECONDS = 30.0  # between a member's GPU announcements (`node_info.GPU_META_SECONDS`)
MODELS = (("NVIDIA H100 80GB HBM3", 81_559, "9.0"), ("NVIDIA A100-SXM4-40GB", 40_960, "8.0"))


def capabilities(n: int) -> dict[str, Any]:
    """The capabilities of member `n`."""
    model, memory_mb, capability = MODELS[n % len(MODELS)]
    gpu = {"model": model, "memory_mb": memory_mb, "compute_capability": capability, "numa_node": 0, "healthy": True}
    return {
        "cpus": 64.0,
        "memory_mb": 512_000,
        "disk_mb": 2_000_000,
        "labels": {"zone": "abcd"[n % 4], "rack": f"r{n // 16}"},
        "gpu_error": None,
        "gpu_driver": "550.54.15",
        "cuda": "12.4",
        "gpus": [{"uuid": f"GPU-{n:04}-{k}", **gpu, "links": [], "why": None} for k in range(8)],
    }


class Crowd:
    """The members, their listeners, and the herald."""

    def __init__(self, node: str, members: int) -> None:
        with urllib.request.urlopen(f"http://{node}/peer/hello", timeout=10) as answer:
            hello = json.load(answer)
        self.node, self.to = node, NodeId(hello["node"])
        self.cluster = ClusterId(hello["cluster"])
        self._draw = random.Random(1)
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self._port = probe.getsockname()[1]
        self._cores: dict[str, MembershipCore] = {}
        self._numbers: dict[str, int] = {}
        for n in range(members):
            host = f"127.1.{n >> 8}.{n & 255 or 254}" if n & 255 else f"127.2.{n >> 8}.1"
            record = self._record(n, f"{host}:{self._port}")
            self._cores[host] = MembershipCore(
                record, random.Random(n), time.monotonic(), MembershipConfig(story_entries=4)
            )
            self._numbers[host] = n
        self._herald: Gossip | None = None
        self._ticket = 0

    def _meta(self, n: int) -> dict[str, Any]:
        digest = hashlib.sha256(json.dumps(capabilities(n), sort_keys=True).encode()).hexdigest()[:16]
        told = {**META, "draining": False, "caps": digest}
        used = self._draw.randrange(0, 101, 10)
        return {
            **told,
            "zone": "abcd"[n % 4],
            "running_jobs": used // 12,
            "gpu_free_gb": 6 * (100 - used),
            "gpu_use": used,
        }

    def _record(self, n: int, address: str) -> Member:
        name, disk, boot = NodeId(f"gpu-box-{n:04}"), DiskId(f"{n + 1:032x}"), f"{n + 1:016x}"
        now = time.time_ns() // 1_000_000
        return first_record(
            name, disk, boot, started_ms=now, address=address, cluster=self.cluster, meta=self._meta(n)
        )  # fmt: skip

    async def serve(self) -> None:
        """Listens at every member's address, and joins."""
        app = web.Application(client_max_size=32 << 20)
        app.router.add_post("/peer/gossip", self._gossiped)
        app.router.add_get("/peer/capabilities", self._described)
        runner = web.AppRunner(app, access_log=None)
        await runner.setup()
        for host in (*self._cores, "127.3.0.1"):
            await web.TCPSite(runner, host, self._port).start()
        self._herald = Gossip(
            NodeId("herald"), DiskId("f" * 32), address=f"127.3.0.1:{self._port}", cluster=self.cluster,
            meta=META,
        )  # fmt: skip
        await self._herald.start()
        assert self._herald._core is not None
        for core in self._cores.values():
            self._herald._core._roster.put(core.me, asyncio.get_running_loop().time())
        await self._herald.join([self.node])

    async def announce(self) -> None:
        """Sends the members' updates to the node, at the rate at which gossip would deliver them."""
        per_second = max(round(len(self._cores) / ANNOUNCE_SECONDS), 1)
        boot = self._herald.me.boot if self._herald is not None else ""
        async with aiohttp.ClientSession() as session:
            while True:
                await asyncio.sleep(1.0)
                told = []
                for host in self._draw.sample(sorted(self._cores), per_second):
                    self._cores[host].step(SetMeta(self._meta(self._numbers[host])), time.monotonic())
                    told.append(self._cores[host].me)
                news = Message(NodeId("herald"), boot, self.cluster, self.to, NO_LEADER, tuple(told), News())
                headers = {"Content-Type": "application/msgpack"}
                async with session.post(
                    f"http://{self.node}/peer/gossip", data=encode(news), headers=headers
                ) as answer:
                    await answer.read()

    async def _gossiped(self, request: web.Request) -> web.Response:
        host, raw = _local(request), await request.read()
        if host == "127.3.0.1":
            assert self._herald is not None
            return web.Response(body=await self._herald.handle(raw), content_type="application/msgpack")
        self._ticket += 1
        asked = Requested(self._ticket, decode(raw), time.time_ns() // 1_000_000)
        for effect in self._cores[host].step(asked, time.monotonic()):
            if isinstance(effect, Reply) and effect.ticket == asked.ticket:
                return web.Response(body=encode(effect.message), content_type="application/msgpack")
        return web.Response(status=503)  # an indirect probe, which is not simulated

    async def _described(self, request: web.Request) -> web.Response:
        body = msgpack.packb(capabilities(self._numbers.get(_local(request), 0)))
        return web.Response(body=body, content_type="application/msgpack")


def _local(request: web.Request) -> str:
    assert request.transport is not None
    return str(request.transport.get_extra_info("sockname")[0])


async def run(node: str, members: int) -> None:
    crowd = Crowd(node, members - 2)  # the node itself and the herald are the others
    await crowd.serve()
    print("joined", flush=True)
    await crowd.announce()


def main() -> None:
    flags = argparse.ArgumentParser()
    flags.add_argument("--node", required=True, help="HOST:PORT of a running node")
    flags.add_argument("--members", type=int, default=1_000)
    told = flags.parse_args()
    asyncio.run(run(told.node, told.members))


if __name__ == "__main__":
    main()
