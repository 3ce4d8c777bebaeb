"""Messages appear once, name jobs by number on a terminal, and hide no warning. Pipes keep their columns."""

from __future__ import annotations

import socket
import sys
from pathlib import Path
from typing import Any

import pytest

from coordination.http.connection import Connection
from p2p.cli import job_numbers
from p2p.cli.call import Invocation
from p2p.cli.client import CliClient
from p2p.cli.jobs import command as job_commands
from p2p.cli.jobs import logs, row_notes
from p2p.cli.output import cluster as show_cluster
from p2p.cli.output import events as show_events
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output import results, terminal
from p2p.cli.output.terminal import say
from p2p.cli.top import picture
from p2p.jobfile import project_file, reader
from p2p.system.errors import CommandFailed, TargetUnreachable
from tests.support.ports import free_port

ID, OTHER = "1mb7dwenn7zc385fgn8b5", "1mb7e405c18s4gt87cgnq"
WARNING = {"code": "not_resumed", "fields": {}, "message": "attempt 2 did not resume"}
JOB = {"id": ID, "number": 9, "state": "running", "kind": "command", "worker": "n1", "attempt": 2}
WARNED = JOB | {"warning_details": [WARNING]}
ARRAY = {"id": ID, "number": 9, "state": "completed", "kind": "command", "count": 2, "counts": {"completed": 2}}


@pytest.fixture
def on_terminal(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(type(sys.stdout), "isatty", lambda self: True)


def test_unavailable_node_is_reported_once_by_a_connection_and_its_copies() -> None:
    said: list[str] = []
    with socket.create_server(("127.0.0.1", 0)) as alive:
        urls = f"127.0.0.1:{free_port()},127.0.0.1:{alive.getsockname()[1]}"
        connection = Connection(urls, on_failover=said.append)
        for attempt in (connection.another(), connection.another(), connection):
            attempt.connect().close()
    assert len(said) == 1


def test_unavailable_node_is_not_reported_by_later_commands(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    said: list[str] = []
    with socket.create_server(("127.0.0.1", 0)) as alive:
        urls = f"127.0.0.1:{free_port()},127.0.0.1:{alive.getsockname()[1]}"
        for _ in range(3):
            CliClient(urls, say=said.append).check_listens()
    assert len(said) == 1 and "p2pctl status" in said[0]


def test_pipe_has_the_number_without_a_new_column() -> None:
    table = show_jobs.table([WARNED], 0)
    assert len(table.head) == 11
    assert [*table.rows[0][:2], table.rows[0][-1]] == [ID, "running", "job 9; warning: attempt 2 did not resume"]


@pytest.mark.usefixtures("on_terminal")
@pytest.mark.parametrize("row", [WARNED, WARNED | {"state": "completed"}, ARRAY], ids=["running", "done", "array"])
def test_lists_mark_a_job_with_a_warning(row: Any) -> None:
    rows = row_notes.with_array_warnings(lambda path: ARRAY | {"warning_details": [WARNING]}, [row])
    line = terminal.aligned(show_jobs.table(rows, 0), coloured=True)[1]
    assert f"\x1b[33m{row['state']}, warning\x1b[0m" in line and "did not resume" in line
    assert picture.jobs({"jobs": rows}, 0)[0].warning == WARNING["message"]
    assert show_cluster.job_warnings(rows, 0) == ["warning: job 9: attempt 2 did not resume; see p2pctl why 9"]


@pytest.mark.usefixtures("on_terminal")
def test_list_shows_that_the_node_of_a_running_job_is_dead() -> None:
    gone = row_notes.node_troubles(lambda path: {"nodes": {"n1": {"state": "dead", "last_seen_age": 12}}}, [JOB])
    row = show_jobs.table([JOB], 0, troubles=gone).rows[0]
    assert row[1] == "running, warning" and row[-1].startswith("n1 has been dead for 12 s")


@pytest.mark.usefixtures("on_terminal")
def test_terminal_shows_numbers_for_ids_except_in_paths() -> None:
    numbered = job_numbers.numbering(lambda path: {"ids": [{"id": OTHER, "number": 20}]}, JOB)
    text = f"{ID} waits: dependency {OTHER}.3 failed; see p2pctl why {OTHER} or jobs/{ID}.1"
    assert numbered(text) == f"job 9 waits: dependency job 20.3 failed; see p2pctl why 20 or jobs/{ID}.1"


@pytest.mark.usefixtures("on_terminal")
def test_id_stays_in_the_words_of_a_program() -> None:
    line = f"ValueError: there is no run {ID} in the tracker"
    failed = JOB | {"state": "failed", "exit_code": 1, "failure": f"exit code 1: Traceback\n{line}"}
    assert job_numbers.numbering(dict, failed)(f"{ID} failed: {line}") == f"job 9 failed: {line}"


def test_wait_adds_no_advice_to_a_pipe(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    failed = JOB | {"state": "failed", "exit_code": 1, "error": "exit code 1", "next_step": "ask for more memory"}
    monkeypatch.setattr(logs, "wait", lambda client, id, *_, **__: failed | {"id": id})
    assert len(logs.until_over(CliClient("127.0.0.1:1"), [ID, OTHER]).shown) == 2
    assert capsys.readouterr().err.count("ask for more memory") == 1


def test_retry_of_an_array_names_the_option_for_its_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise CommandFailed(f"{ID} is an array; it is its members that are retried", status=409, field="id")

    monkeypatch.setattr(job_commands, "full_ids", lambda client, ids, **_: ids)
    monkeypatch.setattr(CliClient, "post_once", refuse)
    with pytest.raises(CommandFailed) as refused:
        job_commands._for_each(Invocation(url="127.0.0.1:1"), [ID], "retry", {})
    assert f"p2pctl retry --failed --array {ID}" in refused.value.hint and "member" not in refused.value.sentence


@pytest.mark.usefixtures("on_terminal")
def test_id_stays_if_its_number_is_unavailable() -> None:
    def unreachable(path: str) -> Any:
        raise TargetUnreachable("no node responds")

    assert job_numbers.numbering(unreachable)(f"{ID} failed") == f"{ID} failed"


@pytest.mark.parametrize(
    ("fields", "step"),
    [
        (
            {"state": "pending", "why_pending": "fits on no node", "diagnosis": {"code": "fits_nowhere"}},
            "add a node that fits",
        ),
        ({"state": "cancelled", "reason": f"dependency {OTHER} failed"}, f"p2pctl why {OTHER}"),
        ({"state": "failed", "error": "exit code 1", "next_step": "ask for more memory"}, "ask for more memory"),
    ],
)
def test_job_that_does_not_proceed_has_a_next_step(fields: dict[str, str], step: str) -> None:
    (line,) = [line for line in show_jobs.job(JOB | fields, 0) if str(line).startswith("  next:")]
    assert step in str(line)


def test_event_is_a_sentence_and_an_unknown_one_keeps_its_fields() -> None:
    lost = {"event": "WORK_RETRIED", "job": "j", "attempt": 1, "worker": "n1", "cause": "lease_lapsed", "renewed": True}
    assert show_events.sentence(lost).endswith("j stopped on n1, and will be retried: its node was silent for too long")
    assert show_events.sentence({"event": "OF_A_LATER_RELEASE", "a": 1}).endswith("OF_A_LATER_RELEASE a=1")


@pytest.mark.parametrize(
    ("counts", "advises"), [({"cancelled": 2}, False), ({"failed": 2}, False), ({"completed": 1, "failed": 1}, True)]
)
def test_metric_is_advised_only_after_a_run_has_completed_without_any(counts: dict[str, int], advises: bool) -> None:
    found = dict.fromkeys(("stopped_early", "gpu_hours", "common_params", "best", "sort"))
    found |= {"total": 2, "runs": [], "params": [], "metrics": [], "display_order": [], "counts": counts}
    assert ("--metric" in str(results.table(found, 200, all_metrics=False))) == advises


@pytest.mark.parametrize(("value", "note"), [("10", "is 10 runs"), ('"10"', "is one run"), ("1", ""), ("1-10", "")])
def test_number_as_array_of_a_file_is_explained(
    value: str, note: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (path := tmp_path / "p2p.yaml").write_text(f"command: [date]\narray: {value}\n")
    reader.read(path, note=say)
    said = [capsys.readouterr().err]
    project_file.read(tmp_path, say, say)
    for text in (*said, capsys.readouterr().err):
        assert note in text and text.count("\n") == bool(note)


def test_file_job_that_starts_without_its_script_is_explained(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "train.py").touch()
    for more, is_noted in (("", True), ("cwd: .", False), ("working_dir: .", False)):
        (path := tmp_path / "job.yaml").write_text(f"command: [python, train.py]\n{more}")
        reader.read(path, note=say)
        assert ("empty folder, without train.py" in capsys.readouterr().err) == is_noted


@pytest.mark.parametrize("upload", ["65d03614", None])
def test_retry_says_that_it_leaves_out_later_edits(monkeypatch, capsys, upload) -> None:
    monkeypatch.setattr(job_commands, "full_ids", lambda client, ids, **_: ids)
    monkeypatch.setattr(CliClient, "post_once", lambda *_: JOB | {"state": "pending", "working_dir": upload})
    job_commands._for_each(Invocation(url="127.0.0.1:1"), [ID, OTHER], "retry", {})
    assert capsys.readouterr().err.count("later edits") == bool(upload)
