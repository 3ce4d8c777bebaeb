"""Opens and closes the worker's connection to the runner."""

from __future__ import annotations

import asyncio
import logging

from coordination.releases import why_too_old
from p2p.runner.client import AttemptReport, RunnerBusy, RunnerClient, RunnerUnavailable

log = logging.getLogger(__name__)

RUNNER_SHUTDOWN_SECONDS = 3.0


async def connect(runner: RunnerClient) -> list[AttemptReport]:
    """Returns the runner's attempts. An outdated runner that is idle is replaced. Its undelivered results are on disk,
    where the new runner finds them."""
    reports = await runner.connect()
    if runner.outdated and all(report.state == "exited" for report in reports):
        log.info("replacing the idle runner of version %s", runner.runner_version)
        await runner.shutdown()
        reports = await runner.connect()
    if differences := "; ".join(runner.differences):
        log.warning("until this node is idle and replaces its runner, new jobs get %s", differences)
    return reports


def runner_too_old(node: str) -> str:
    return (
        f"{why_too_old(f'the runner of {node}')}. Its jobs continue, and the node takes no new ones. It is replaced "
        "when they have finished. To requeue them and replace it now, run: "
        f"p2pctl nodes drain {node} --deadline 0 --wait && p2pctl nodes undrain {node}"
    )


async def disconnect(runner: RunnerClient, *, is_idle: bool) -> None:
    """Shuts down an idle runner. A runner with jobs or undelivered results keeps running."""
    try:
        if runner.connected and is_idle:
            async with asyncio.timeout(RUNNER_SHUTDOWN_SECONDS):
                await runner.shutdown()
    except (RunnerBusy, RunnerUnavailable, TimeoutError) as error:
        log.info("the runner keeps running: %s", error)
    finally:
        await runner.close()
