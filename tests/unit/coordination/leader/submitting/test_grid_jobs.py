"""What the leader reports about a submitted grid, its labels, and grids in schedules."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import InvalidInput
from coordination.jobs.schedules import Schedule
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.reads.experiments.runs import runs_to_come
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading


class Leader(LocalLeader):
    async def submit(self, **body: Any) -> dict[str, Any]:
        return dict(await self.dispatcher.submitter.submit([body], batch=False, key="", digest=""))


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


@pytest.mark.parametrize(
    "command",
    [
        "python3 train.py --lr {lr} --width {width}",
        "train --out=runs/{lr}-{width}.pt {width}",
        "train -c {width}.yaml {lr}",
        "python3 -c 'print(f\"{x}\")' {lr} {width}",
        "bash -ec 'awk {print} a | train {lr} --width \"{width}\"'",
    ],
)
async def test_placeholder_that_nothing_fills_is_reported(leader: Leader, command: str) -> None:
    (warning,) = (await leader.submit(command=shlex.split(command), grid={"lr": [1]}))["warnings"]
    assert "nothing fills {width} in the command" in warning


@pytest.mark.parametrize(
    "command",
    [
        "train {lr} {tag} {array_index} ${HOME} {{name}} {} {a,b} %{http_code} @{u}",
        "awk -v lr={lr} {print} data",
        "python3 -c 'x = {lr}; print(f\"{x}\")'",
        "sh -c 'echo ${x} {lr} | /usr/bin/awk \"{print}\" | jq {name} | xargs -I {f} cat {f}'",
        "sh -c 'python - {lr} <<END\nprint(f\"{x}\")\nEND'",
        "sh -c 'echo {lr} \"{unclosed}'",
    ],
)
async def test_braces_of_other_languages_are_not_reported(leader: Leader, command: str) -> None:
    assert "warnings" not in await leader.submit(command=shlex.split(command), grid={"lr": [1]}, params={"tag": "t"})


@pytest.mark.parametrize("source", ["grid", "params", "params of a grid", "params of an array"])
async def test_value_stays_text_in_a_shell_script(leader: Leader, source: str) -> None:
    value = "it's $(echo RUN); {n}"
    body = {
        "grid": {"grid": [{"x": value}, {"x": "plain"}]},
        "params": {"params": {"x": value}},
        "params of a grid": {"params": {"x": value}, "grid": {"n": [1]}, "name": "{n}"},
        "params of an array": {"params": {"x": value}, "array": "1"},
    }[source]
    (id,) = (await leader.submit(command=["sh", "-c", 'echo "{x}"'], **body))["ids"]
    command = leader.reader.job(id if source == "params" else f"{id}.1")["command"]
    assert subprocess.check_output(command, text=True) == f"{value}\n"
    with pytest.raises(InvalidInput, match=r"^(grid: |params\.)x: the shell would split"):
        await leader.submit(command=["sh", "-c", "echo {x}"], **body)


async def test_unused_column_is_a_param_but_not_part_of_the_name(leader: Leader) -> None:
    rows = [{"notes": f"try {lr}", "lr": lr, "bs": "8", "n": "x"} for lr in "12"]
    response = await leader.submit(command=["x", "{lr}"], env={"BS": "{bs}"}, outputs=["{n}"], grid=rows, at_once=1)
    (id,), (warning,) = response["ids"], response["warnings"]
    assert "nothing uses notes" in warning
    first = leader.reader.job(f"{id}.1")
    assert (first["name"], first["params"]) == ("lr=1 bs=8 n=x", rows[0])
    assert leader.reader.member_to_come(f"{id}.2")["name"] == "lr=2 bs=8 n=x"
    (span,) = leader.reader.runs.spans([id])
    (run,) = runs_to_come(span.array, range(span.last, span.last + 1), "waiting")
    assert (run["name"], run["params"]) == ("lr=2 bs=8 n=x", rows[1])


async def test_scheduled_grid_keeps_the_order_of_its_names(leader: Leader) -> None:
    scheduler = Scheduler(leader.dispatcher)
    for names in (["lr", "bs"], ["bs", "lr"]):
        job = {"command": ["x", "{lr}", "{bs}"], "grid": {name: [1] for name in names}}
        await scheduler.sync({"nightly": Schedule.model_validate({"cron": "@daily", "job": job})})
        assert list((await scheduler.row("nightly"))["schedule"]["job"]["grid"]) == names
