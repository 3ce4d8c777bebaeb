"""A runner that survives its node gives new jobs the limits and umask of the next one."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p.runner.linux import inherited
from p2p.runner.protocol import ProtocolError
from tests.unit.p2p.runner.test_confinement import policy_of

OWN = inherited.own()
HARD = OWN.limits["nofile"][1]


@pytest.fixture
def restart(node, monkeypatch):
    async def connect(umask=OWN.umask, groups=OWN.groups, **limits):
        monkeypatch.setattr(
            inherited, "own", lambda: inherited.InheritedAttributes({**OWN.limits, **limits}, umask, groups)
        )
        node.client = node.new_client()
        await node.client.connect()

    return connect


async def seen_by(node, job, *, is_confined=False):
    spec = node.spec(job, "ulimit -n; umask")
    await node.client.start([spec._replace(confinement=policy_of(spec) if is_confined else None)])
    await node.exited(job)
    return node.stream(spec).decode().split()


@pytest.mark.parametrize("is_confined", [False, True])
async def test_new_jobs_get_the_limits_and_umask_of_the_latest_client(running, restart, is_confined):
    for files, umask in ((500, 0o027), (900, 0o002), (700, 0o077)):
        await restart(umask, nofile=(files, HARD))
        assert await seen_by(running, f"job-{files}", is_confined=is_confined) == [str(files), f"{umask:04o}"]
        assert not running.client.outdated


async def test_limits_that_could_kill_the_runner_and_groups_wait_for_its_replacement(running, restart):
    await restart(groups=[*OWN.groups, 54321], nofile=(5, 5), fsize=(1, 1), cpu=(0, 0))
    assert [phrase.split()[0] for phrase in running.client.differences] == ["nofile", "fsize", "cpu", "groups"]
    assert running.client.outdated and not running.client.is_other_build
    assert (await running.run("job", "echo written")).exit_code == 0


async def test_invalid_values_change_nothing(running, restart):
    limits = Path(f"/proc/{running.client.runner_pid}/limits")
    before = limits.read_text()
    for invalid in ({"umask": -1}, {"core": (2, 1)}, {"core": "ab"}, {"groups": None}):
        with pytest.raises(ProtocolError, match="inherited"):
            await restart(nofile=(500, HARD), **invalid)
    assert limits.read_text() == before
