"""Background work may finish after the main process has exited."""

from __future__ import annotations

import subprocess
import sys

import pytest

from p2p.runner.leftovers import timers
from tests.support.nodes import wait_until
from tests.unit.p2p.runner.altered import altered

pytestmark = pytest.mark.system

PATIENT = """
from p2p.runner.leftovers import watch
watch.QUIET_SECONDS = watch.LEAST_LIMIT_SECONDS = watch.MOST_LIMIT_SECONDS = 1e6
"""
IMPATIENT = 'sys.modules["p2p.runner.leftovers.watch"].QUIET_SECONDS = 0'


async def leave(node, new_signal, **fields):
    """Returns once the runner has seen the main process exit. Its leftover writes a model when the gate opens."""
    main, gate = new_signal("main"), new_signal("gate")
    await node.connect()
    spec = await node.start("job", f"(read line < {gate.path}; echo done > model) & echo $$ > {main.path}", **fields)
    await node.gone(int(await main.line()))
    await node.run("other", "/bin/true")
    return spec, gate


async def test_background_work_finishes(node, new_signal):
    with altered(node.directory, PATIENT):
        spec, gate = await leave(node, new_signal)
        gate.path.write_text("go on\n")
        report = await node.exited("job")
    assert (report.reason, report.exit_code, report.error, node.stream(spec, "model")) == ("exit", 0, None, b"done\n")


async def test_job_that_is_preempted_meanwhile_has_not_completed(node, new_signal):
    with altered(node.directory, PATIENT):
        await leave(node, new_signal)
        await node.client.stop("job", 1, reason="preempted", grace_seconds=5.0)
        assert (await node.exited("job")).reason == "preempted"


async def test_idle_leftover_is_stopped(node, new_signal):
    with altered(node.directory, IMPATIENT):
        await leave(node, new_signal)
        report = await node.exited("job")
    assert (report.reason, report.exit_code) == ("exit", 0)


@pytest.mark.parametrize(
    "script",
    ["sleep 1000 &", "(while :; do :; done) & exit 1", "P2P_ENTERED=1 sh -c 'while :; do :; done' &"],
    ids=["sleep", "the job has failed", "started with exec"],
)
async def test_some_leftovers_are_not_awaited(node, script):
    with altered(node.directory, PATIENT):
        await node.connect()
        assert (await node.run("job", script)).reason == "exit"


@pytest.mark.parametrize(("seconds", "is_soon"), [(500, True), (5_000, False)])
@pytest.mark.parametrize(
    "call", ["time.sleep({})", "select.select([], [], [], {})", "os.execlp('sleep', 'sleep', '{}')"]
)
def test_end_of_a_sleep_is_known(call, seconds, is_soon):
    with subprocess.Popen([sys.executable, "-ISc", f"import os, select, time; {call.format(seconds)}"]) as sleeper:
        try:
            wait_until(lambda: timers.wakes_within(sleeper.pid, 1e6), every=0.005)
            assert timers.wakes_within(sleeper.pid, 1_000) == is_soon
        finally:
            sleeper.kill()
