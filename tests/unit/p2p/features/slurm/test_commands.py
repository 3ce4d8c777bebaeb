"""The requests and output of ``sbatch``, ``squeue``, ``scancel`` and ``sinfo``, against a fake queue."""

from __future__ import annotations

import urllib.parse
from pathlib import Path
from typing import Any

import pytest

from p2p.cli.client import CliClient
from p2p.system.errors import CommandFailed
from tests.support.cli import DONE, REFUSED, USAGE
from tests.support.inside import p2pctl

ONE, TWO, ARRAY = "1mad7476caqw2fxtjcvj6", "1mad74bp0aqw2fxtjcvj6", "1mad74g3maqw2fxtjcvj6"
NUMBERS = {ONE: "21", TWO: "22", ARRAY: "23"}


def job(id: str, state: str, **more: Any) -> dict[str, Any]:
    usual = {"kind": "command", "name": "fit", "user": "ann", "group": "gpu", "nodes": 1, "requires": {"cpus": 1.0}}
    array, _, index = id.partition(".")
    number = int(NUMBERS[array]) + (int(index) + 1 if index else 0)
    return {"id": id, "number": number, "state": state, **usual, **more}


def member(index: int, state: str, **more: Any) -> dict[str, Any]:
    return job(
        f"{ARRAY}.{index}", state, array={"id": ARRAY, "number": int(NUMBERS[ARRAY]), "index": index, "size": 9}, **more
    )


class Queue:
    """A fake node that records POST requests."""

    def __init__(self) -> None:
        self.posted: list[tuple[str, dict[str, Any]]] = []
        self.caller: str | None = "ann"
        self.jobs = [
            job(ONE, "running", worker="box-1", started_at=1.0),
            job(TWO, "waiting", user="bob", unfinished_dependencies=1),
            member(0, "running", worker="box-2", started_at=1.0),
            member(1, "pending", why_pending="needs 1 GPU"),
            member(2, "pending", why_pending="needs 1 GPU"),
        ]
        self.array = job(ARRAY, "running", array="0-8%3", count=9, counts={}, to_come=4, made=5, at_once=3)

    def get(self, path: str) -> dict[str, Any]:
        where, _, query = path.partition("?")
        asked = dict(urllib.parse.parse_qsl(query))
        if where == "/job_ids":
            found = [
                id for id in NUMBERS if NUMBERS[id] == asked.get("number") or id.startswith(asked.get("prefix", "?"))
            ]
            return {"ids": [{"id": id, "state": "running"} for id in found], "more": False}
        if where == "/job_names":
            return {"jobs": [], "complete": True}
        if where == "/nodes":
            alive = {"state": "alive", "running_jobs": 0}
            return {"nodes": {"a": alive, "b": alive, "c": {**alive, "running_jobs": 2}, "d": {"state": "dead"}}}
        if where == f"/jobs/{ONE}":
            return self.jobs[0]
        if "cursor" in asked:
            return {"jobs": [row for row in self.jobs if row["number"] < int(asked["cursor"])], "cursor": None}
        rows = [row for row in self.jobs if row["state"] == asked["state"]]
        if where == "/job_list":
            rows = [row for row in rows if row["id"] in NUMBERS] + [self.array] * (asked["state"] == "waiting")
        for name in {"user", "mine"} & asked.keys():
            if name == "mine" and self.caller is None:
                raise CommandFailed("the caller has no name", status=422, field=name)
            rows = [row for row in rows if row["user"] == asked.get("user", self.caller)]
        return {"jobs": rows, "cursor": None}

    def post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        self.posted.append((path, body))
        if path == f"/jobs/{TWO}/cancel":
            raise CommandFailed("has ended", status=409)
        return {"id": ONE, "number": int(NUMBERS[ONE]), "created": True}


@pytest.fixture
def queue(monkeypatch: pytest.MonkeyPatch) -> Queue:
    queue = Queue()
    monkeypatch.setattr(CliClient, "get", lambda _, path: queue.get(path))
    monkeypatch.setattr(CliClient, "post_once", lambda _, path, body: queue.post(path, body))
    return queue


def test_sbatch_prints_a_numeric_job_id_and_submits_the_script(queue: Queue, tmp_path: Path) -> None:
    (tmp_path / "a.sh").write_bytes(
        "#!/bin/bash\r\n#SBATCH -J é --hint=nomultithread\r\nmodule load x\r\n".encode("utf-16")
    )
    said = p2pctl("sbatch", "-p", "gpu", "a.sh", "--lr", "a b", cwd=tmp_path)
    assert (said.code, said.out) == (DONE, f"Submitted batch job {NUMBERS[ONE]}\n")
    assert said.err.splitlines()[0] == "p2pctl: ignored options: --hint"
    assert "module load works on nodes that have environment modules" in said.err
    [(path, body)] = queue.posted
    assert path == "/jobs"
    assert body.pop("slurm")["script"] == "#!/bin/bash\n#SBATCH -J é --hint=nomultithread\nmodule load x\n"
    assert body == {
        "name": "é", "group": "gpu", "cwd": str(tmp_path), "command": ["p2p-batch", "a.sh", "--lr", "a b"],
        "requires": {"cpus": 1}, "no_retry_exit_codes": ["1-128", "129-255"], "signal": "group",
    }  # fmt: skip
    assert p2pctl("sbatch", "--parsable", "--wrap=true").out == f"{NUMBERS[ONE]}\n"


@pytest.mark.parametrize(
    ("lines", "notify", "warning"),
    [
        (["--mail-type=END,FAIL", "--mail-user=a@b.org,c@d.org"], ["end", "fail", "a@b.org", "c@d.org"], ""),
        (["--mail-type=fail", "--mail-type=Begin --mail-type=END"], ["begin", "end", "fail"], ""),
        (["--mail-type=ALL"], ["begin", "end", "fail"], ""),
        (["--mail-type=ALL", "--mail-type=NONE", "--mail-user=a@b.org"], None, ""),
        (["--mail-type=END,TIME_LIMIT_90,ARRAY_TASKS"], ["end"], "TIME_LIMIT_90, ARRAY_TASKS is not sent"),
        (["--mail-type=END", "--mail-user=$USER@b.org"], ["end"], "'$USER@b.org' is ignored"),
    ],
)
def test_mail_options_become_notify(
    queue: Queue, tmp_path: Path, lines: list[str], notify: list[str] | None, warning: str
) -> None:
    said = p2pctl("sbatch", stdin="#!/bin/sh\n" + "".join(f"#SBATCH {line}\n" for line in lines), cwd=tmp_path)
    assert (said.code, queue.posted[0][1].get("notify")) == (DONE, notify)
    assert warning in said.err and ("--mail" in said.err) == bool(warning)


def test_a_script_may_come_from_standard_input(queue: Queue, tmp_path: Path) -> None:
    assert p2pctl("sbatch", stdin="#!/bin/sh\n#SBATCH -c 3\ntrue\n", cwd=tmp_path).code == DONE
    [(_, body)] = queue.posted
    assert (body["requires"], body["command"]) == ({"cpus": 3}, ["p2p-batch", "sbatch"])


def test_dependencies_are_numbers_too(queue: Queue) -> None:
    after = f"afterok:{NUMBERS[ONE]},afterany:{NUMBERS[ARRAY]}_3"
    assert p2pctl("sbatch", f"--dependency={after}", "--wrap=true").code == DONE
    assert queue.posted[0][1]["depends_on"] == [ONE, f"{ARRAY}.3:ended"]
    queue.posted.clear()
    assert p2pctl("sbatch", "--dependency=singleton", "-J", "fit", "--wrap=true", P2P_USER="ann").code == DONE
    assert queue.posted[0][1]["depends_on"] == [f"{ONE}:ended", f"{ARRAY}:ended"]


@pytest.mark.parametrize(
    ("words", "code", "why"),
    [
        (("nowhere.sh",), USAGE, "nowhere.sh: No such file"),
        (("--wrap=x", "a.sh"), USAGE, "--wrap: cannot be combined with a script"),
        (("--dependency=afterok:12", "--wrap=x"), REFUSED, "--dependency: there is no job '12'"),
        (("--dependency=after:12", "--wrap=x"), USAGE, "'after' is not supported"),
        (("--array=1-x", "--wrap=x"), USAGE, "--array: '1-x' is neither an index nor a range"),
    ],
)
def test_invalid_sbatch_request_is_not_submitted(queue: Queue, words: tuple[str, ...], code: int, why: str) -> None:
    p2pctl("sbatch", *words).refused(code, why)
    assert not queue.posted


def test_squeue_has_slurms_columns_and_one_row_for_pending_array_members(queue: Queue) -> None:
    head, *rows = p2pctl("squeue").out.splitlines()
    assert head.split() == ["JOBID", "PARTITION", "NAME", "USER", "ST", "TIME", "NODES", "NODELIST(REASON)"]
    shown = [row.split(maxsplit=7) for row in rows]
    assert [(row[0], row[4], row[7]) for row in shown] == [
        (NUMBERS[TWO], "PD", "(Dependency)"),
        (f"{NUMBERS[ARRAY]}_[1-2,5-8%3]", "PD", "(needs 1 GPU)"),
        (NUMBERS[ONE], "R", "box-1"),
        (f"{NUMBERS[ARRAY]}_0", "R", "box-2"),
    ]


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (("-h", "-u", "bob", "-o", "%i|%T"), f"{NUMBERS[TWO]}|PENDING\n"),
        (("-h", "-j", NUMBERS[ONE], "-o", "%.3u %t"), "ann R\n"),
        (("-h", "-t", "CD"), ""),
        (
            ("-lh", "-u", "bob"),
            f"{NUMBERS[TWO]}       gpu      fit      bob  PENDING       0:00 UNLIMITED      1 (Dependency)",
        ),
        (("--noheader", "--me", "-t", "R", "-o", "%K"), "N/A\n0\n"),
    ],
)
def test_squeue_filters_and_formats(queue: Queue, words: tuple[str, ...], said: str) -> None:
    assert p2pctl("squeue", *words, P2P_USER="ann").out.strip() == said.strip()


@pytest.mark.parametrize(
    ("words", "cancelled"),
    [
        ((NUMBERS[ONE], f"{ARRAY}.7"), [ONE, f"{ARRAY}.7"]),
        ((f"{NUMBERS[ARRAY]}_[1,4-5]",), [f"{ARRAY}.{index}" for index in (1, 4, 5)]),
        (("--me",), [ONE, ARRAY]),
        (("-u", "ann", "-t", "PD"), [f"{ARRAY}.{index}" for index in (1, 2, 5, 6, 7, 8)]),
        ((NUMBERS[TWO],), [TWO]),
    ],
    ids=["by number and id", "members", "one's own", "pending", "finished"],
)
def test_scancel_cancels_the_selected_jobs(queue: Queue, words: tuple[str, ...], cancelled: list[str]) -> None:
    assert p2pctl("scancel", *words, P2P_USER="ann").code == DONE
    assert [path for path, _ in queue.posted] == [f"/jobs/{id}/cancel" for id in cancelled]


def test_scancel_alone_cancels_nothing(queue: Queue) -> None:
    p2pctl("scancel").refused(USAGE, "there is no job to cancel")


def test_sinfo_has_a_row_for_each_state(queue: Queue) -> None:
    rows = [line.split() for line in p2pctl("sinfo").out.splitlines()]
    assert rows == [
        ["PARTITION", "AVAIL", "TIMELIMIT", "NODES", "STATE", "NODELIST"],
        ["default*", "up", "infinite", "2", "idle", "a,b"],
        ["default*", "up", "infinite", "1", "mix", "c"],
        ["default*", "up", "infinite", "1", "down", "d"],
    ]


@pytest.mark.parametrize(("caller", "shown"), [("bob", "bob\n"), (None, "ann\n" * 3)])
def test_me_is_the_authenticated_caller_or_else_the_login_name(queue: Queue, caller: str | None, shown: str) -> None:
    queue.caller = caller
    assert p2pctl("squeue", "--me", "-h", "-o", "%u", P2P_USER="ann").out == shown
