"""``sacct``, ``squeue``, ``sinfo``, ``scontrol`` and ``slurm install`` against a fake queue."""

from __future__ import annotations

import random
import shlex
import subprocess
import sys
import time
import urllib.parse
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from p2p.cli.client import CliClient
from p2p.features.slurm.in_job import lists
from p2p.features.slurm.notation import host_list
from p2p.features.slurm.queries import sacct, sinfo, squeue
from tests.support.cli import DONE, REFUSED, USAGE
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT

Record = dict[str, Any]
LATER = time.time() + 86_400  # a finish time that is after midnight whenever the test runs
ARRAY = f"a{10:020}"


def job(number: int, state: str, **more: Any) -> Record:
    record = {"id": f"a{number:020}", "number": number, "state": state, "kind": "command", "name": "fit", "user": "ann"}
    record |= {"group": "default", "created_at": 1.0, "requires": {"cpus": 1.0}}
    if state not in ("waiting", "pending", "cancelled"):
        record |= {"worker": "n1", "attempt": 1, "started_at": LATER - 65}
    if state in ("completed", "failed", "cancelled"):
        record["finished_at"] = LATER
    return record | more


def member(index: int, state: str) -> Record:
    place = {"id": ARRAY, "number": 10, "index": index, "size": 6}
    return job(11 + index, state, id=f"{ARRAY}.{index}", array=place, name="sweep")


class Queue:
    """A fake node that records its requests."""

    def __init__(self) -> None:
        self.requests: list[str] = []
        batch = {"output": "%x-%j.out", "time_limit": 90, "variables": {"SLURM_JOB_COMMENT": "a\nb"}}
        self.jobs = [
            job(1, "failed", reason="exit: code 3 is not retried", exit_code=3, name="a_long_job_name"),
            job(2, "failed", reason="exit", exit_code=-9),
            job(3, "failed", reason="timeout", exit_code=-15),
            job(4, "failed", reason="memory_limit", exit_code=-9),
            job(5, "failed", reason="lease_lapsed"),
            job(6, "cancelled", user="bob"),
            job(7, "completed", started_at=1.0, finished_at=2.0),
            job(8, "claimed"),
            job(9, "running", cwd="/w", slurm=batch, requires={"cpus": 2.0, "memory_mb": 2048, "gpus": 1}),
            *(member(index, state) for index, state in enumerate(("completed", "running", "pending"))),
        ]
        self.array = job(10, "pending", name="sweep", array="0-5%2", count=6, counts={}, made=3, to_come=3, at_once=2)

    def get(self, path: str) -> Record:
        self.requests.append(path)
        where, _, query = path.partition("?")
        asked = dict(urllib.parse.parse_qsl(query))
        if where == "/nodes":
            node = {"state": "alive", "address": "n:1", "resources": {"cpus": 4.0, "memory_mb": 900, "gpus": [{}]}}
            return {"nodes": {"n1": node | {"running_jobs": 3}, "n10": node | {"cordoned": True}, "n2": node}}
        if where == "/job_ids":
            return {"ids": [row for row in (*self.jobs, self.array) if str(row["number"]) == asked["number"]]}
        if where.startswith("/jobs/"):
            return next(row for row in (*self.jobs, self.array) if where == f"/jobs/{row['id']}")
        rows = [row for row in reversed(self.jobs) if row["state"] == asked.get("state", row["state"])]
        if where == "/job_list":
            state = "waiting" if self.array["to_come"] else "cancelled"
            has_member = asked["state"] == state or any("array" in row for row in rows)
            rows = [self.array] * has_member + [row for row in rows if "array" not in row]
        user = "ann" if "mine" in asked else asked.get("user")
        rows = [row for row in rows if user in (None, row["user"]) and row["id"].startswith(asked.get("array", ""))]
        rows = [row for row in rows if row["number"] < int(asked.get("cursor", sys.maxsize))]
        page = rows[: int(asked["limit"])]
        return {"jobs": page, "cursor": str(page[-1]["number"]) if page != rows else None}

    def post(self, path: str) -> Record:
        self.requests.append(f"POST {path}")
        return {}


@pytest.fixture(autouse=True)
def queue(monkeypatch: pytest.MonkeyPatch) -> Queue:
    queue = Queue()
    monkeypatch.setattr(CliClient, "get", lambda _, path: queue.get(path))
    monkeypatch.setattr(CliClient, "post_once", lambda _, path, body: queue.post(path))
    return queue


def output(line: str, **env: Any) -> list[str]:
    """Clients take a message on stderr for a failure."""
    said = p2pctl(*shlex.split(line), **env)
    assert (said.code, said.err) == (DONE, "")
    return said.out.splitlines()


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (
            "sacct -nP -j 1,2,3 -j 4,5,6,7,8 -o state,exit",
            "FAILED|3:0 FAILED|0:9 TIMEOUT|0:0 OUT_OF_MEMORY|0:125 NODE_FAIL|1:0 CANCELLED|0:0 COMPLETED|0:0 "
            "RUNNING|0:0",
        ),
        ("sacct -o JobID,State --parsable2 -j 10", "JobID|State 10_0|COMPLETED 10_1|RUNNING 10_[2-5%2]|PENDING"),
        ("sacct -nP -o jobid,jobidraw -j 10_1,10_5,11,10_9,99,1.0", "10_0|11 10_1|12 10_5|16"),
        ("sacct -nP -o jobid -j 10_[0,3-4]", "10_0 10_[3-4%2]"),
        ("sacct -nP -o jobid", "1 2 3 4 5 8 9 10_0 10_1 10_[2-5%2]"),
        ("sacct -nP -o jobid -a -s ca,to", "3 6"),
        ("sacct -nP -o jobid,start -u bob", "6|None"),
        ("sacct -nP -o jobid -s cd -S 1970-01-01 --name fit", "7"),
        ("sacct -nP -o jobidraw --array --name sweep --clusters all --end now", "11 12 13 14 15 10"),
        ("sacct --nohead -p --delimiter ; --job 3 -o elapsed,timelimit,nodelist", "00:01:05;UNLIMITED;n1;"),
        ("sacct -nP -j 9 -o reqmem,timelimit,alloctres", "2G|00:01:30|billing=2,cpu=2,gres/gpu=1,mem=2G,node=1"),
        ("squeue -h -o %i|%t", "8|CF 10_[2-5%2]|PD 9|R 10_1|R"),
        ("squeue -h -r -t pd -S -i -o %i|%A|%F|%K", "10_5|16|10|5 10_4|15|10|4 10_3|14|10|3 10_2|13|10|2"),
        ("squeue -h -t all -j 1,3,99 -o %i%R", "1(NonZeroExitCode) 3(TimeLimit)"),
        ("squeue -h -t all -j 6,7 --me -o %i", "7"),
        ("squeue -h -w n[1-2] -n sweep -o %i", "10_1"),
        ("squeue -j 9 -O jobid:|,minmemory:|,stdout:", "JOBID|MIN_MEMORY|STDOUT 9|2G|/w/fit-9.out"),
        ("sinfo -o %P", "PARTITION default*"),
        ("sinfo -h -o %N|%T|%C|%G", "n1|allocated|4/0/0/4|gpu:1 n2|idle|0/4/0/4|gpu:1 n10|drained|0/0/4/4|gpu:1"),
        ("sinfo -h -p gpu -o %P|%F|%N", "gpu|1/1/1/3|n1,n2,n10"),
        ("sinfo -h -N -t idle,drain -O memory:", "900 900"),
        ("sacctmgr -n -s list user ann format=account%256", ""),
        ("sshare -U --format Account%256 --noheader", ""),
    ],
)
def test_query_prints_slurms_values(line: str, expected: str) -> None:
    assert output(line) == expected.split()


def test_sacct_has_slurms_layout() -> None:
    assert output("sacct -j 1") == [
        "JobID           JobName  Partition    Account  AllocCPUS      State ExitCode ",
        "------------ ---------- ---------- ---------- ---------- ---------- -------- ",
        "1            a_long_jo+    default                     1     FAILED      3:0 ",
    ]
    assert output("sacct -n -j 1 -o state%-8,jobid%3") == ["FAILED     1 "]


def test_sacct_lists_cancelled_members_that_were_never_created(queue: Queue) -> None:
    queue.jobs[-1] = member(2, "cancelled")
    queue.array |= {"to_come": 0}
    for selection in ("-j 10", "--name sweep"):
        assert output(f"sacct -nP -o jobid,state -s ca {selection}") == ["10_[2-5%2]|CANCELLED"]


@pytest.mark.parametrize(("running", "reason"), [(1, "Resources"), (2, "JobArrayTaskLimit")])
def test_array_at_its_limit_has_slurms_reason(queue: Queue, running: int, reason: str) -> None:
    queue.array["counts"] = {"running": running}
    assert output("squeue -h -t pd -o %r") == [reason]


def test_sacct_reads_thousands_of_named_jobs_in_few_requests(queue: Queue) -> None:
    queue.jobs = [job(number, "completed") for number in range(20, 3_020)]
    numbers = [str(number) for number in range(20, 3_020, 2)]
    assert output(f"sacct -nP -o jobid -j {','.join(numbers)}") == numbers
    assert len(queue.requests) == 3


def test_every_field_has_a_value_for_every_job_and_node() -> None:
    output(f"sacct -a -o {','.join(column.heading for column in sacct.COLUMNS)}")
    for command, fields in (("squeue -t all", squeue.FIELDS), ("sinfo", sinfo.FIELDS)):
        output(f"{command} -O {','.join(field.names.split()[0] for field in fields)}")


def test_docs_list_the_format_codes() -> None:
    page = (ROOT / "docs/reference/slurm.md").read_text(encoding="utf-8")
    for fields in (squeue.FIELDS, sinfo.FIELDS):
        assert " ".join(f"%{field.code}" for field in fields if field.code) in page


def test_values_are_escaped_but_the_format_is_not() -> None:
    [line] = output("squeue -h -j 9 -o '100%% %i\t%k'")
    assert line.startswith("100% 9\ta")


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("squeue -o %y", USAGE, "%y is not supported"),
        ("squeue -o %all", USAGE, "%all is not supported"),
        ("squeue -O stat", USAGE, "did you mean State?"),
        ("squeue -t x", USAGE, "'x' is not a state"),
        ("squeue -j 99", REFUSED, "Invalid job id specified"),
        ("squeue --steps", USAGE, "--steps"),
        ("sinfo -o %", USAGE, "% is not supported"),
        ("sacct -o ConsumedEnergy", USAGE, "'ConsumedEnergy' is not supported"),
        ("sacct -S soon", USAGE, "--starttime: must be a time"),
        ("sacct -nu ann -o Account%256 | tail -1", USAGE, "-1"),
        ("scontrol update JobId=1", USAGE, "scontrol update is not supported"),
        ("scontrol show hostnames n[1", USAGE, "unbalanced brackets"),
        ("scontrol show job 99", REFUSED, "Invalid job id specified"),
        ("scontrol show node x", REFUSED, "Node x not found"),
        ("scontrol requeue 10_2", REFUSED, "has not started"),
        ("sacctmgr add user ann", USAGE, "can only list"),
    ],
)
def test_unsupported_or_invalid_query_is_rejected(line: str, code: int, message: str) -> None:
    p2pctl(*line.split()).refused(code, message)


@pytest.mark.parametrize(
    ("text", "expected"),
    [("now-2hours", "02T10:00"), ("today", "02T00:00"), ("8:05", "02T08:05"), ("2031-01-01T08:00:00", "01T08:00")],
)
def test_sacct_parses_times(text: str, expected: str) -> None:
    now = datetime.fromisoformat("2031-01-02T12:00")
    assert sacct.moment(text, now, "-S") == datetime.fromisoformat(f"2031-01-{expected}").timestamp()


def test_scontrol_shows_a_job_on_several_lines_or_one() -> None:
    lines = output("scontrol show job 9")
    assert lines[0] == "JobId=9 JobName=fit"
    assert {"   NodeList=n1", "   StdOut=/w/fit-9.out", "   TresPerNode=gres:gpu:1"} <= set(lines)
    assert output("scontrol -o show job 9") == [" ".join(line.strip() for line in lines if line)]
    assert output("scontrol show job=10_1")[0] == "JobId=12 ArrayJobId=10 ArrayTaskId=1 JobName=sweep"


def test_scontrol_expands_host_lists_without_a_node(queue: Queue) -> None:
    assert output("scontrol show hostname", SLURM_JOB_NODELIST="n[08-09],a") == ["n08", "n09", "a"]
    assert output("scontrol show hostlistsorted n3,a,n1,n2") == ["a,n[1-3]"]
    assert not queue.requests


def test_compressed_host_list_expands_to_the_same_hosts() -> None:
    rng = random.Random(1)
    for _ in range(300):
        hosts = [rng.choice("ab") + str(rng.randint(7, 12)).zfill(rng.randint(0, 3)) for _ in range(8)]
        assert lists.hosts(host_list(hosts)) == hosts


def test_requeue_releases_running_jobs_and_reruns_finished_ones(queue: Queue) -> None:
    assert output("scontrol requeue 10") == []
    posted = [request for request in queue.requests if request.startswith("POST")]
    assert posted == [f"POST /jobs/{ARRAY}.0/rerun", f"POST /jobs/{ARRAY}.1/release"]


def test_installed_program_needs_no_environment(tmp_path: Path) -> None:
    folder = tmp_path / "a b"
    for _ in range(2):
        assert output(f"slurm install '{folder}'")[-1] == f"  export PATH='{folder}':\"$PATH\""
    (tmp_path / "typer.py").write_text("raise SystemExit(9)")
    assert subprocess.check_output([folder / "sinfo", "-V"], cwd=tmp_path, env={}) == b"slurm 22.05.8\n"


@pytest.mark.parametrize("is_link", [False, True])
def test_install_writes_nothing_if_a_name_is_taken(tmp_path: Path, is_link: bool) -> None:
    if is_link:
        (tmp_path / "sacct").symlink_to("missing")
    else:
        (tmp_path / "sacct").write_text("#!/bin/sh\n")
    p2pctl("slurm", "install", tmp_path).refused(REFUSED, "did not write: sacct")
    assert [path.name for path in tmp_path.iterdir()] == ["sacct"]
