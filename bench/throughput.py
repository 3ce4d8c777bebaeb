"""Measures how many jobs per second one node takes from submission to completion.

*No-op*: a local client submits jobs in batches, and claims and completes them over HTTP. The journal is fsynced, and no
process starts. *Real processes*: the node's worker and runner run ``/bin/true``, keeping logs and exit codes. The
baseline is a bare asyncio loop that spawns the same command, measured before and after.

Usage: python -m bench.throughput [--noop N] [--real N] [--batch N]
"""

from __future__ import annotations

import argparse
import asyncio
import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import aiohttp

from bench.harness import bearer, new_folder, node, report
from config import fast_json
from p2p.runner.protocol import StartSpec
from p2p.runner.spawn import PreparedStart
from p2p.runner.starts import THREADS

CLAIMERS = 3
CLAIM_JOBS = 500
FASTEST = 5_000  # processes per second, an upper bound for any node
LOOK_SECONDS = 0.2
NEWEST = 1_000  # jobs start in order, so the last to finish is among this many newest


async def _post(session: aiohttp.ClientSession, path: str, body: Any) -> Any:
    async with session.post(path, data=fast_json.dumps(body), headers={"Content-Type": "application/json"}) as answer:
        told = fast_json.loads(await answer.read())  # the client shares the node's cores
        if answer.status >= 300:
            raise SystemExit(f"{path}: {answer.status} {told}")
        return told


async def noop(url: str, jobs: int, batch: int, token: str | None = None) -> float:
    """Jobs a second from the first submit to the last acknowledged completion."""
    done, ended = 0, 0.0
    async with aiohttp.ClientSession(url, headers=bearer(token)) as session:
        body = {"jobs": [{"command": ["true"], "requires": {"cpus": 0}} for _ in range(batch)]}
        began = time.perf_counter()

        async def submit() -> None:
            for _ in range(jobs // batch):
                await _post(session, "/jobs", body)

        async def work(name: str) -> None:
            nonlocal done, ended
            claim = {"worker": name, "resources": {"cpus": 1}, "max_jobs": CLAIM_JOBS, "wait_seconds": 1}
            while done < jobs:
                claimed = (await _post(session, "/worker/claim", claim))["jobs"]
                items = [{"id": job["id"], "attempt": job["attempt"], "worker": name, "result": {}} for job in claimed]
                if items:
                    results = (await _post(session, "/worker/complete", {"items": items}))["results"]
                    done += sum(result["status"] == 200 for result in results)
                    ended = time.perf_counter()

        await asyncio.gather(submit(), *(work(f"w{n}") for n in range(CLAIMERS)))
        return jobs / (ended - began)  # excludes the final claims, which wait a second for nothing


async def bare_spawn(count: int, at_once: int = 32) -> float:
    """Processes per second of a bare asyncio spawn loop that keeps only the exit code."""
    left = count

    async def loop() -> None:
        nonlocal left
        while left > 0:
            left -= 1
            process = await asyncio.create_subprocess_exec("/bin/true", stdin=asyncio.subprocess.DEVNULL)
            await process.wait()

    began = time.perf_counter()
    await asyncio.gather(*(loop() for _ in range(at_once)))
    return count / (time.perf_counter() - began)


def kernel_alone(count: int) -> float:
    """Processes per second with a job's setup (a session, three directories, two logs) but no queue, journal or record.
    This is an upper bound for a node."""
    root, env = new_folder(), dict(os.environ)
    specs = [StartSpec("job", 1, ["/bin/true"], env, f"{root}/{n}", folders=("a", "b")) for n in range(count)]
    with Path(os.devnull).open() as null, ThreadPoolExecutor(THREADS) as threads:
        starts = [PreparedStart(spec, null.fileno()) for spec in specs]
        began = time.perf_counter()
        for pids in threads.map(lambda n: [start.begin() for start in starts[n::THREADS]], range(THREADS)):
            for pid in pids:
                os.waitpid(pid, 0)
        return count / (time.perf_counter() - began)


async def real(url: str, jobs: int, batch: int, token: str | None = None, *, folder: bool = True) -> float:
    """Processes per second from the first submission to the last recorded finish time. Polling often enough to observe
    that moment would take CPU time from the node."""
    async with aiohttp.ClientSession(url, headers=bearer(token)) as session:
        job = {"command": ["/bin/true"], "requires": {"cpus": 0.001}} | ({} if folder else {"folder": False})
        body = {"jobs": [job] * batch}
        before = await _completed(session)
        began = time.time()
        for _ in range(jobs // batch):
            await _post(session, "/jobs", body)
        while (left := jobs - (await _completed(session) - before)) > 0:
            await asyncio.sleep(max(left / FASTEST, LOOK_SECONDS))
        async with session.get("/jobs", params={"limit": NEWEST}) as answer:
            ended: float = max(record["finished_at"] for record in (await answer.json())["jobs"])
        return jobs / (ended - began)


async def _completed(session: aiohttp.ClientSession) -> int:
    async with session.get("/work_queue_status") as answer:
        status = await answer.json()
        if status["by_state"]["failed"]:
            raise SystemExit("jobs failed")
        return int(status["by_state"]["completed"])


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--noop", type=int, default=50_000, help="no-op jobs")
    flags.add_argument("--real", type=int, default=6_000, help="real processes")
    flags.add_argument("--batch", type=int, default=1_000, help="jobs per submission")
    asked = flags.parse_args()
    with node("--no-worker") as quiet:
        asyncio.run(noop(quiet.url, asked.batch * 5, asked.batch))  # warm up
        noop_rate = asyncio.run(noop(quiet.url, asked.noop, asked.batch))
    spawn_before = asyncio.run(bare_spawn(asked.real // 2))
    with node() as working:
        asyncio.run(real(working.url, asked.batch, asked.batch))  # warm up
        real_rate = asyncio.run(real(working.url, asked.real, asked.batch))
    spawn_after = asyncio.run(bare_spawn(asked.real // 2))
    spawn = (spawn_before + spawn_after) / 2
    report(
        "Throughput of one node",
        [
            ("no-op jobs over HTTP", f"{noop_rate:,.0f} jobs/s (target: 5,000)"),
            ("real /bin/true through the runner", f"{real_rate:,.0f} processes/s"),
            (
                "bare asyncio spawn loop",
                f"{spawn:,.0f} processes/s ({spawn_before:,.0f} before, {spawn_after:,.0f} after)",
            ),
            ("real / bare", f"{100 * real_rate / spawn:.0f} % (target: 80 %)"),
        ],
        {
            "bench": "throughput",
            "noop_per_second": round(noop_rate),
            "real_per_second": round(real_rate),
            "bare_spawn_per_second": round(spawn),
            "real_to_bare": round(real_rate / spawn, 3),
        },
    )


if __name__ == "__main__":
    main()
