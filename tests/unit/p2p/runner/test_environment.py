"""The environment that a node's jobs share is sent once, and each process still gets exactly its own variables."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from p2p.runner.client import StartSpec
from p2p.runner.environment import AddedVariables, Environment, entries
from p2p.runner.linux.posix_spawn import PreparedProcess

SHARED = {"COMMON": "of all", "MINE": "of all", "ODD": "caf\udce9"}


def specs(node) -> list[StartSpec]:
    envs = [
        Environment(SHARED, {"A": "1"}),
        Environment(SHARED, {"MINE": "my own", "EMPTY": ""}),
        {"PLAIN": "shares nothing"},
        Environment({"OTHER": "a=b"}, {}),
        Environment(SHARED, {}),
    ]
    return [node.spec(f"job{number}", "/usr/bin/env", "-0", env=env) for number, env in enumerate(envs)]


async def assert_each_has_its_own(node, started: list[StartSpec]) -> None:
    for spec in started:
        assert (await node.exited(spec.job)).exit_code == 0
        seen = node.stream(spec).decode(errors="surrogateescape").split("\0")[:-1]
        assert sorted(seen) == sorted(f"{name}={value}" for name, value in spec.env.items())


@pytest.mark.parametrize("at_once", [1, 5])
async def test_each_process_gets_both_layers_without_duplicates(running, at_once):
    started = specs(running)
    assert dict(started[1].env) == {**SHARED, "MINE": "my own", "EMPTY": ""}
    for at in range(0, len(started), at_once):
        await running.client.start(started[at : at + at_once])
    await assert_each_has_its_own(running, started)


async def test_shared_environment_is_reset_on_a_new_connection(running):
    first, second, plain, *_ = specs(running)
    for spec in (first, second, plain):
        await running.connect()
        await running.client.start([spec])
        await assert_each_has_its_own(running, [spec])


@pytest.mark.parametrize("own", [{"A=B": "c"}, {"": "c"}, {"A": "1\0B=2"}], ids=repr)
async def test_invalid_own_variable_fails_its_attempt(running, own):
    report = await running.run("job", "/bin/true", env=Environment(SHARED, own))
    assert (report.reason, report.exit_code) == ("spawn_failed", 126)


@pytest.mark.parametrize("shared", [{"A=B": "c"}, {"": "c"}, {"A": "nul\0"}], ids=repr)
async def test_invalid_shared_variable_fails_each_attempt_that_shares_it(running, shared):
    for job in ("first", "second"):
        report = await running.run(job, "/bin/true", env=Environment(shared, {}))
        assert (report.reason, report.exit_code) == ("spawn_failed", 126)
    assert (await running.run("third", "/bin/true")).exit_code == 0


def test_prepared_processes_keep_their_variables_when_the_cache_drops_their_shared_layer(tmp_path):
    shared_layers = [{}, SHARED, SHARED, *({"COMMON": str(number) * 100} for number in range(10))]
    envs = [
        Environment(shared, AddedVariables(f"OWN={number}\0É=\udce9")) for number, shared in enumerate(shared_layers)
    ]
    logs = [tmp_path / str(number) for number in range(len(envs))]
    with Path(os.devnull).open("rb") as null:
        processes = [
            PreparedProcess(["env", "-0"], env, null.fileno(), [str(log), os.devnull], "/")
            for env, log in zip(envs, logs, strict=True)
        ]
        for process in processes:
            os.waitpid(process.begin("/usr/bin/env"), 0)
    assert [os.fsdecode(log.read_bytes()).split("\0")[:-1] for log in logs] == [entries(env) for env in envs]
