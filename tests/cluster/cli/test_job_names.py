"""Commands take a job's name, its number or ``last`` in place of its id."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from p2p.cli import job_names
from p2p.cli.app import app
from p2p.cli.lazy import built
from p2p.cli.main import main
from p2p.system.errors import Usage
from tests.support import inside
from tests.support.cli import DONE, REFUSED, Said
from tests.support.nodes import NodeProcess

NOT_JOBS = {"--node-id", "token_id"}
# The words around the job, where `COMMAND JOB` or `COMMAND --option JOB` is not enough.
LINES = {
    "diff new": "diff {id} JOB",
    "diff old": "diff JOB {id}",
    "exec id": "exec JOB -- true",
    "retry --array": "retry --failed --array JOB",
    "ssh-proxy host": "ssh-proxy JOB.p2p",
    "submit --depends-on": "submit --depends-on JOB -- true",
    "submit --from": "submit --from JOB -- true",
}
OTHER_LINES = [  # commands that parse their own words
    "sbatch --dependency afterok:JOB --wrap true",
    "scontrol show job JOB",
    "scontrol requeue JOB",
    "srun --jobid JOB --pty true",
]


@pytest.fixture(autouse=True)
def user(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Each test is another user of the shared node."""
    monkeypatch.setenv("P2P_USER", request.node.name[:90])
    return request.node.name[:90]


def p2pctl(*words: str, via: NodeProcess) -> Said:
    caller = {name: os.environ[name] for name in ("P2P_USER", "P2P_JOB_ID") if name in os.environ}
    return inside.p2pctl(*words, via=via, cwd=Path.cwd(), **caller)


def submit(node: NodeProcess, name: str, *options: str) -> str:
    return p2pctl("submit", "--name", name, *options, "--", "true", via=node).out.split()[0]


def resolved(node: NodeProcess, text: str) -> str:
    return json.loads(p2pctl("job", text, "--json", via=node).out)["id"]


def lines_with_a_job(command: Any, path: tuple[str, ...] = ()) -> Iterator[str]:
    for parameter in command.params:
        if re.search(r"\b(ID|JOBS?|OLD|NEW|ARRAY)\b", parameter.metavar or "") or path[-1:] == ("ssh-proxy",):
            word = parameter.opts[0]
            is_option = word.startswith("-")
            if word not in NOT_JOBS and "users" not in path and not (is_option and path[-1:] == ("ssh-proxy",)):
                after = " -- true" * (path[0] in ("submit", "run") and word != "--attach")
                usual = " ".join([*path, *[word] * is_option, "JOB"]) + after
                special = LINES.get(f"{path[-1]} {word}")
                yield " ".join([*path[:-1], special]) if special else usual.replace("rerun -", "rerun {id} -")
    for name in command.list_commands(None) if hasattr(command, "list_commands") else ():
        yield from lines_with_a_job(command.get_command(None, name), (*path, name))


def test_every_parameter_that_takes_a_job_looks_up_names(
    idle_node: NodeProcess, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def find(_: Any, text: str, *, changes: bool) -> None:
        raise Usage(f"looked up {text}{' to change it' * changes}")

    id = submit(idle_node, "any")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(job_names, "find", find)
    lines = [*lines_with_a_job(built(app)), *OTHER_LINES]
    errors = {line: p2pctl(*line.format(id=id).replace("JOB", "train").split(), via=idle_node).err for line in lines}
    assert len(lines) > 30
    assert {line: error for line, error in errors.items() if "looked up train" not in error} == {}
    guarded = {word for line, error in errors.items() if "to change it" in error for word in line.split()}
    assert guarded >= {"cancel", "release", "retry", "--failed", "rm", "scancel", "exec", "shell", "ssh-proxy"}


def test_names_and_last_select_your_newest_job(
    idle_node: NodeProcess, monkeypatch: pytest.MonkeyPatch, user: str
) -> None:
    odd = ["fc", "v1.2", "run_3", ".x", "a b/ü:c", "2026-12-29-resnet-baseline", "sweep.2"]
    ids = [submit(idle_node, name) for name in odd]
    submit(idle_node, "sweep")
    submit(idle_node, ids[0])
    grid = p2pctl("submit", "--name", "sweep", "--grid", "lr=1,2,3", "--", "echo", "{lr}", via=idle_node).out.split()[0]
    monkeypatch.setenv("P2P_JOB_ID", ids[0])
    submit(idle_node, "child")
    p2pctl("job", "last", via=idle_node).refused(REFUSED, "inside a job")
    monkeypatch.delenv("P2P_JOB_ID")
    monkeypatch.setenv("P2P_USER", "bob")
    submit(idle_node, "sweep")
    p2pctl("cancel", "fc", via=idle_node).refused(REFUSED, f"belongs to {user}")
    monkeypatch.setenv("P2P_USER", user)

    assert [resolved(idle_node, text) for text in (*odd, ids[0])] == [*ids, ids[0]]
    number = idle_node.job(grid)["number"]
    assert {resolved(idle_node, text) for text in ("sweep", "last")} == {grid}
    assert {resolved(idle_node, f"{text}.3") for text in ("sweep", "last", number)} == {f"{grid}.3"}
    assert f"newest job named 'sweep' is {number} (" in p2pctl("job", "sweep", via=idle_node).err
    assert p2pctl("job", "fc", via=idle_node).err == ""
    after = submit(idle_node, "after", "--depends-on", "a b/ü:c:ended", "--depends-on", "fc")
    assert idle_node.job(after)["depends_on"] == [f"{ids[4]}:ended", ids[0]]


def test_cancel_does_not_choose_between_jobs_of_one_name(idle_node: NodeProcess) -> None:
    old, new = (str(idle_node.job(submit(idle_node, "train"))["number"]) for _ in range(2))
    p2pctl("cancel", "train", via=idle_node).refused(REFUSED, f"{new} (pending", f"{old} (pending")
    assert p2pctl("cancel", "last", via=idle_node).code == DONE
    p2pctl("jobs", "rm", "train", via=idle_node).refused(REFUSED, f"{new} (cancelled", f"{old} (pending")
    assert p2pctl("cancel", old, via=idle_node).code == DONE
    assert f"is {new} (cancelled" in p2pctl("retry", "train", via=idle_node).err


def test_unknown_name_gets_a_suggestion(idle_node: NodeProcess) -> None:
    submit(idle_node, "resnet")
    submit(idle_node, "999999")
    p2pctl("logs", "resent", via=idle_node).refused(REFUSED, "there is no job 'resent'", "did you mean resnet?")
    p2pctl("logs", "999999", via=idle_node).refused(REFUSED, "digits are always a number; did you mean")
    p2pctl("logs", "last.1", via=idle_node).refused(REFUSED, "is not an array")


def test_fetch_keeps_a_folder_that_has_the_name_of_a_job(
    idle_node: NodeProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    def places(ids: list[str], folder: Path | None) -> None:
        raise Usage(f"{len(ids)} jobs into {folder}")

    first, _ = submit(idle_node, "one"), submit(idle_node, "model")
    monkeypatch.setattr("p2p.cli.fetch.command.places", places)
    assert "1 jobs into model" in p2pctl("fetch", first, "model", via=idle_node).err
    assert "2 jobs into None" in p2pctl("fetch", "one", "model", via=idle_node).err


def test_lists_show_numbers_only_on_a_terminal(idle_node: NodeProcess, capsys: Any, monkeypatch: Any) -> None:
    array = submit(idle_node, "array", "--array", "1-2")
    number = idle_node.job(array)["number"]
    for words in (["jobs", "--array", "array"], ["results", "array"]):
        assert f"{array}.2" in p2pctl(*words, via=idle_node).out
        with monkeypatch.context() as patch:
            patch.setattr(sys.stdout, "isatty", lambda: True)
            main([*words, "--url", idle_node.url])
        assert f"\n{number}.2 " in capsys.readouterr().out
