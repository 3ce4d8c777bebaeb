"""``p2pctl`` commands for the queue, nodes, alerts and daemons, against a real node."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support import cli as cli_process
from tests.support import forked_shell
from tests.support.cli import DONE, REFUSED, begin, environment
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs
from tests.support.terminals import OnTerminal

ONCE = ("--cpus", "0.1", "--max-attempts", "1")


def test_stats_failures_stuck_and_workers_commands(running_node: NodeProcess) -> None:
    job = p2pctl("submit", *ONCE, "--", "sh", "-c", "echo broken >&2; exit 9", via=running_node).id
    p2pctl("wait", job, via=running_node)
    told = p2pctl("jobs", "stats", "--json", via=running_node).json
    assert told["failed_hour"] >= 1
    lines = p2pctl("jobs", "stats", via=running_node).out.splitlines()
    assert lines[1] == f"in the last hour {told['completed_hour']} completed and {told['failed_hour']} failed"
    assert p2pctl("jobs", "failures", "--json", via=running_node).json["jobs"][0]["id"] == job
    assert "exit code 9: broken" in p2pctl("jobs", "failures", via=running_node).out
    there = p2pctl("jobs", "--node", running_node.node_id, via=running_node).out
    assert "in the last day" in there and there.count(job) == 2, (
        "as one of its jobs, and as an attempt that failed there"
    )
    assert p2pctl("jobs", "stuck", via=running_node).out == "no job is stuck\n"
    assert p2pctl("jobs", "stuck", "--threshold", 0.5, via=running_node).code == DONE
    said = p2pctl("nodes", "workers", via=running_node)
    assert said.out.splitlines()[1].split()[0] == "n1"
    assert p2pctl("nodes", "workers", "--json", via=running_node).json["n1"]["failed"] >= 1


def test_failed_jobs_are_retried_or_purged(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node("--no-populate")
    jobs = [p2pctl("submit", *ONCE, "--group", group, "--", "false", via=node).id for group in ("a", "a", "b")]
    assert p2pctl("wait", *jobs, via=node).code == 1
    assert p2pctl("retry", "--failed", "--group", "a", via=node).out == "2 jobs requeued\n"
    assert p2pctl("wait", *jobs, via=node).code == 1
    assert p2pctl("retry", "--failed", "--kind", "command", "--limit", 1, "--json", via=node).json == {"retried": 1}
    assert p2pctl("wait", *jobs, via=node).code == 1
    assert p2pctl("jobs", "release", "--stuck", via=node).out == "0 stuck jobs put back into the queue\n"
    assert p2pctl("nodes", "clear-inactive-workers", via=node).out == "0 silent workers forgotten\n"
    assert p2pctl("jobs", "purge-failed", "--max-age", 0, via=node).out == "3 failed jobs forgotten\n"
    assert p2pctl("jobs", via=node).out == "there are no such jobs\n"
    assert p2pctl("jobs", "purge-failed", "--max-age", -1, via=node).code == REFUSED


def test_cancelling_the_queue_prompts_for_confirmation(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node("--no-populate", "--no-worker")
    for _ in range(2):
        p2pctl("submit", "--", "true", via=node)
    code = """
import os, pty, sys
pid, terminal = pty.fork()
if not pid:
    os.execv(sys.executable, [sys.executable, "-m", "p2p", "cancel", "--queued"])
said = b""
while b"[y/N]" not in said:
    said += os.read(terminal, 1000)
os.write(terminal, sys.argv[1].encode() + b"\\n")
try:
    while more := os.read(terminal, 1000):
        said += more
except OSError:
    pass
print(said.decode(), os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""
    for answer, left, code_told in (("n", 2, 130), ("y", 0, 0)):
        done = subprocess.run(
            [sys.executable, "-c", code, answer], env=environment(node), capture_output=True, text=True, timeout=60
        )
        assert "Cancel 2 jobs not started yet?" in done.stdout, done.stderr
        assert done.stdout.split()[-1] == str(code_told)
        assert p2pctl("jobs", "stats", "--json", via=node).json["pending"] == left
    assert p2pctl("cancel", "--queued", "--yes", "--json", via=node).json == {"cleared": 0}


def test_nodes_are_drained_and_cordoned(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node("--no-populate")
    job = p2pctl("submit", "--cpus", "0.1", "--", "sleep", "60", via=node).id
    node.wait_for(job, "running")
    assert (
        p2pctl("nodes", "cordon", "n1", "--reason", "a test", via=node).out
        == "n1 is cordoned: nothing new is placed there\n"
    )
    assert "alive, cordoned" in p2pctl("nodes", via=node).out
    assert p2pctl("nodes", "uncordon", "n1", via=node).out == "n1 takes work\n"
    said = p2pctl("nodes", "drain", "n1", "--wait", "--within", "0.6s", via=node)
    assert (said.code, said.out) == (124, "n1 is draining: 1 job left\n")
    draining = begin("nodes", "drain", "n1", "--wait", via=node)
    assert p2pctl("cancel", job, via=node).code == DONE
    out, err = draining.communicate(timeout=HUNG)
    assert (draining.returncode, err) == (0, b"")
    assert out == b"n1 is drained: it may be restarted. Before removing it: p2pctl nodes drain n1 --remove\n"
    assert p2pctl("nodes", "--json", via=node).json["nodes"]["n1"]["drained"] is True
    assert p2pctl("nodes", "undrain", "n1", via=node).out == "n1 takes work\n"
    p2pctl("nodes", "drain", "nobody", via=node).refused(REFUSED, "there is no node 'nobody'", "p2pctl nodes")


def test_alerts_daemons_and_the_populator(idle_node: NodeProcess) -> None:
    assert p2pctl(
        "cluster", "alerts", "raise", "fan", "it is\x1b[2J loud", "--severity", "critical", via=idle_node
    ).code in (0, 1)
    assert (
        p2pctl("cluster", "alerts", "raise", "fan", "it is loud", "--severity", "critical", via=idle_node).code == DONE
    )
    assert [row["alert"] for row in p2pctl("cluster", "alerts", "--json", via=idle_node).json["alerts"]] == ["fan"]
    first, second, *_ = p2pctl("cluster", "alerts", via=idle_node).out.splitlines()
    assert (first.partition(", since")[0], second) == ("critical: fan, on n1", "  it is loud")
    assert p2pctl("cluster", "alerts", "clear", "fan", via=idle_node).out == "cleared\n"
    assert p2pctl("cluster", "alerts", "clear", "fan", via=idle_node).out == "no such alert is active\n"
    assert p2pctl("cluster", "alerts", via=idle_node).out == "no alert is active\n"
    p2pctl("cluster", "alerts", "raise", "fan", "--severity", "loud", via=idle_node).refused(REFUSED, "severity: ")

    assert p2pctl("nodes", "daemons", "--json", via=idle_node).json["job_reaper"]["restarts"] == 0
    assert p2pctl("nodes", "daemons", "restart", "job_reaper", via=idle_node).out == "job_reaper is running\n"
    assert p2pctl("nodes", "daemons", "--json", via=idle_node).json["job_reaper"]["restarts"] == 1
    assert p2pctl("nodes", "daemons", "stop", "job_reaper", via=idle_node).code == DONE
    assert p2pctl("nodes", "daemons", "start", "job_reaper", via=idle_node).code == DONE
    p2pctl("nodes", "daemons", "restart", "nope", via=idle_node).refused(REFUSED, "there is no daemon 'nope'")

    assert p2pctl("jobs", "populator", via=idle_node).out.startswith("switched off")
    assert p2pctl("jobs", "populate", "--force", via=idle_node).out == "12 jobs added\n"
    assert p2pctl("cancel", "--queued", "--yes", via=idle_node).code == DONE


def test_schedule_is_rejected_if_its_script_would_not_be_uploaded(idle_node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "report.sh").touch()
    put = ("jobs", "schedules", "put", "bare", "--cron", "0 3 * * *")
    said = p2pctl(*put, "--", "sh", "report.sh", via=idle_node, cwd=tmp_path)
    assert said.code and "without report.sh" in said.err and "--file" in said.err


def test_recurring_jobs_are_put_listed_and_dropped(idle_node: NodeProcess, tmp_path: Path) -> None:
    assert p2pctl("jobs", "schedules", via=idle_node).out == "there are no schedules\n"
    put = ("jobs", "schedules", "put", "nightly", "--cron", "30 3 * * *", "--timezone", "Europe/Berlin")
    assert p2pctl(*put, "--", "python", "report.py", "--all", via=idle_node).code == DONE
    (tmp_path / "job.yaml").write_text("{command: [echo, hi], priority: 3, working_dir: .}")
    file = ("jobs", "schedules", "put", "filed", "--cron", "* * * * *", "--disabled", "--file", tmp_path / "job.yaml")
    assert p2pctl(*file, via=idle_node).code == DONE
    rows = {row["name"]: row for row in p2pctl("jobs", "schedules", "--json", via=idle_node).json["schedules"]}
    assert rows["nightly"]["schedule"]["job"] == {"command": ["python", "report.py", "--all"]}
    assert rows["filed"]["schedule"]["job"]["priority"] == 3
    assert idle_node.request("GET", f"/trees/{rows['filed']['schedule']['job']['working_dir']}/parts?parts=0")[0] == 200
    assert rows["filed"]["next_due_at"] is None
    assert "nightly  30 3 * * *  Europe/Berlin" in p2pctl("jobs", "schedules", "list", via=idle_node).out
    p2pctl("jobs", "schedules", "put", "x", "--cron", "99 * * * *", "--", "true", via=idle_node).refused(
        REFUSED, "cron: "
    )
    for name in rows:
        assert p2pctl("jobs", "schedules", "drop", name, via=idle_node).out == f"{name} is dropped\n"
    p2pctl("jobs", "schedules", "drop", "nightly", via=idle_node).refused(
        REFUSED, "nightly", "p2pctl jobs schedules list"
    )


def test_events_are_replayed_filtered_and_followed(start_node: Callable[..., NodeProcess]) -> None:
    node = start_node("--no-populate")
    job = p2pctl("submit", *ONCE, "--name", "evil", "--", "false", via=node).id
    p2pctl("wait", job, via=node)
    wait_until(lambda: "WORK_FAILED" in p2pctl("cluster", "events", via=node).out)
    lines = p2pctl("cluster", "events", "--json", "--job", job, via=node).out.splitlines()
    told = [json.loads(line) for line in lines]
    assert [event["event"] for event in told] == ["WORK_QUEUED", "WORK_CLAIMED", "WORK_STARTED", "WORK_FAILED"]
    assert [event["number"] for event in told] == sorted(event["number"] for event in told)
    assert len(p2pctl("cluster", "events", "--last", 2, via=node).out.splitlines()) == 2
    behind = told[-1]["number"]  # also covers events that occur before the follower connects
    following = begin("cluster", "events", "-f", "--after", behind, "--type", "work_cancelled", "--json", via=node)
    assert following.stdout is not None
    try:
        ended, numbers = [], []

        def cancel_one() -> None:
            other = p2pctl("submit", "--gpus", 64, "--", "true", via=node).id
            p2pctl("cancel", other, via=node)
            ended.append(other)

        def hear() -> None:
            event = json.loads(following.stdout.readline())  # type: ignore[union-attr]
            assert (event["event"], event["job"]) == ("WORK_CANCELLED", ended[len(numbers)]), "each once, in order"
            numbers.append(event["number"])

        for _ in range(2):
            cancel_one()
            hear()
        following.send_signal(signal.SIGSTOP)  # it reconnects only after there are more new events than old ones
        node.kill()
        node.start()
        for _ in range(6):
            cancel_one()
        following.send_signal(signal.SIGCONT)
        for _ in range(6):
            hear()
        assert numbers == sorted(set(numbers))
    finally:
        following.terminate()
        following.communicate(timeout=HUNG)


# -- shell completion --------------------------------------------------------------------------------------------------


def test_completion_offers_commands_flags_and_values_from_the_node(idle_node: NodeProcess) -> None:
    """Makes the calls that the script from `completion` makes. Real shells are tested below."""
    job = p2pctl("submit", "--kind", "command", "--", "true", via=idle_node).id

    def complete(*words: str) -> list[str]:
        line = " ".join(f"'{word}'" if word == "" else word for word in ("p2pctl", *words))
        said = cli_process.p2pctl(
            via=idle_node, _P2PCTL_COMPLETE="complete_bash", COMP_WORDS=line, COMP_CWORD=str(len(words))
        )
        assert said.err == ""
        return said.out.split()

    def offered(*words: str) -> list[str]:
        return wait_until(lambda: complete(*words))  # nothing is offered if the node takes more than half a second

    assert offered("ret") == ["retry"]
    assert offered("nodes", "un") == ["undrain", "uncordon"]
    assert offered("nodes", "drain", "n") == ["n1"]
    assert offered("job", job[:-3]) == [job]
    array = p2pctl("submit", "--array", "1-3", "--", "true", via=idle_node).out.split()[0]
    assert offered("job", array[:-3]) == [array]
    assert offered("job", f"{array}.2") == [f"{array}.2"]
    assert offered("nodes", "drain", "n") == ["n1"]
    assert offered("jobs", "--state", "c") == ["claimed", "completed", "cancelled"]
    assert "--memory" in offered("submit", "--mem")
    assert offered("nodes", "daemons", "restart", "job_r") == ["job_reaper"]
    assert p2pctl("cancel", job, via=idle_node).code == DONE


@pytest.mark.parametrize("shell", ["bash --norc", "zsh -f"])
def test_tab_completion_in_a_real_shell(idle_node: NodeProcess, tmp_path: Path, shell: str) -> None:
    """The shell has no completion configured."""
    needs(shell.split()[0])
    env = environment(idle_node, PATH=forked_shell.search_path(), HOME=str(tmp_path), PS1="> ")
    with OnTerminal(shell.split(), cwd=tmp_path, env=env) as seen:
        seen.press(f'eval "$(p2pctl cluster completion {shell.split()[0]})"; echo "lo""aded"\r')
        wait_until(lambda: "loaded" in seen.raw)
        seen.press("p2pctl nodes uncor\t")
        wait_until(lambda: "don" in seen.raw.rpartition("uncor")[2])
        seen.press("n\t")
        wait_until(lambda: "1" in seen.raw.rpartition("n")[2])
        assert "not found" not in seen.raw
    assert list(tmp_path.iterdir()) == [], "no file is written"


def test_other_shells_have_a_script_too() -> None:
    said = p2pctl("cluster", "completion", "fish")
    assert (said.code, "_P2PCTL_COMPLETE" in said.out) == (DONE, True)


def test_completion_does_not_wait_for_an_unresponsive_node(idle_node: NodeProcess) -> None:
    idle_node.freeze()
    try:
        said = cli_process.p2pctl(
            via=idle_node, _P2PCTL_COMPLETE="complete_bash", COMP_WORDS="p2pctl job 1", COMP_CWORD="2"
        )
        assert (said.out.strip(), said.err) == ("", "")
    finally:
        idle_node.thaw()
