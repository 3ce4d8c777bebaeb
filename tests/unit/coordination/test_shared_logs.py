"""Nodes that share a log directory write each queue event exactly once, even if one of them is killed."""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path

import pytest

from coordination import event_log, shared_log
from coordination.event_log import EventLog, SharedLog, line
from coordination.events import Event
from coordination.events import EventType as E

AT = 1_700_000_000_000
FAILED = {"error": "exit code 1", "cause": "exit"}


def queued(entry: int, job: str = "j", *, at_ms: int | None = None) -> Event:
    """Return a queue event, which every voter publishes."""
    return Event(E.WORK_QUEUED, AT + entry if at_ms is None else at_ms, {"job": f"{job}{entry}"}, entry)


def told(log: EventLog, events: Iterable[Event]) -> None:
    log.on_events(list(enumerate(events, 1)))


def jobs(folder: Path, name: str = "coordination.log") -> list[str]:
    """Return the job id of every log line, oldest first."""
    files = [folder / name, *(folder / f"{name}.{n}" for n in range(1, 6))]
    text = "".join(file.read_text() for file in reversed(files) if file.exists())
    return [line.split("job=")[1].split()[0] for line in text.splitlines()]


def test_event_published_by_every_node_is_written_once(tmp_path: Path) -> None:
    logs = [EventLog(tmp_path) for _ in range(3)]
    events = [queued(entry) for entry in range(1, 301)]
    for begin in range(0, 300, 10):
        for log in logs:
            told(log, events[begin : begin + 10])
    for log in logs:
        log.close()
    assert jobs(tmp_path) == [f"j{entry}" for entry in range(1, 301)]


def test_job_failures_and_leader_events_are_written_once(tmp_path: Path) -> None:
    stalled = Event(E.WORK_STALLED, AT + 7, {"job": "j", "error": "no sign of life", "leader": "n1"})
    said = [stalled, stalled._replace(at_ms=AT + 8)]
    heard = [Event.parse(json.loads(json.dumps(event.as_json()))) for event in said]
    for events in (said, heard):
        log = EventLog(tmp_path)
        told(log, [Event(E.WORK_FAILED, AT, {"job": "k", **FAILED}, 5), *events])
        log.close()
    assert jobs(tmp_path) == ["k", "j", "j"]
    assert (tmp_path / "work_queue.log").read_text().count("\n") == 3


def test_node_local_events_are_written_by_each_node(tmp_path: Path) -> None:
    joined = Event(E.NODE_JOINED, AT, {"node": "n1"})
    for _ in range(2):
        log = EventLog(tmp_path)
        told(log, [joined, queued(1), joined])
        log.close()
    lines = (tmp_path / "coordination.log").read_text().splitlines()
    assert [text.split()[2] for text in lines] == ["NODE_JOINED", "WORK_QUEUED", *["NODE_JOINED"] * 3]


def test_nodes_of_two_clusters_do_not_silence_each_other(tmp_path: Path) -> None:
    for entry in range(1, 4):
        for cluster in ("a", "b"):
            log = EventLog(tmp_path, lambda cluster=cluster: cluster)
            told(log, [queued(entry, cluster)])
            log.close()
    assert jobs(tmp_path) == ["a1", "b1", "a2", "b2", "a3", "b3"]


def test_events_of_a_node_restored_from_a_backup_are_written(tmp_path: Path) -> None:
    """Its journal continues at lower indexes than the log has seen."""
    first, second = EventLog(tmp_path), EventLog(tmp_path)
    told(first, [queued(entry) for entry in range(1, 10)])
    first.close()
    later = [queued(entry, "new", at_ms=AT + 1_000) for entry in range(4, 7)]
    told(second, later)
    second.close()
    assert jobs(tmp_path)[9:] == ["new4", "new5", "new6"]


def test_an_entry_with_more_events_than_a_batch_is_written_whole(tmp_path: Path) -> None:
    log = EventLog(tmp_path)
    many = [Event(E.WORK_CANCELLED, AT, {"job": f"j{n}"}, 7) for n in range(5_000)]
    with log._wake:  # block the writer
        told(log, [queued(6), *many, queued(8)])
    log.close()
    assert len(jobs(tmp_path)) == 5_002


def test_rotation_loses_and_repeats_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_log.RotatingFile.__init__, "__kwdefaults__", {"limit": 1_000, "kept": 5})
    logs = [SharedLog(tmp_path / "coordination.log", line) for _ in range(3)]
    for entry in range(1, 61):
        for n in range(3):
            logs[(entry + n) % 3].write("c", [queued(entry)])
    for log in logs:
        log.close()
    assert jobs(tmp_path) == [f"j{entry}" for entry in range(1, 61)]
    assert max(file.stat().st_size for file in tmp_path.glob("coordination.log*")) <= 1_000


# -- killed writers ----------------------------------------------------------------------------------------------------


class Killed(BaseException):
    """Simulates a kill: the writer does nothing more, and its lock is released."""


@pytest.mark.parametrize("written_bytes", [0, 1, 60, None], ids=["before", "after one byte", "in a line", "after"])
def test_node_killed_while_writing_causes_no_gaps_or_duplicates(tmp_path: Path, written_bytes: int | None) -> None:
    path = tmp_path / "coordination.log"
    survivor = SharedLog(path, line)
    survivor.write("c", [queued(1)])

    def append(data: bytes) -> None:
        with path.open("ab") as file:
            file.write(data[:written_bytes])
        raise Killed

    log = SharedLog(path, line)
    log._file.append = append  # type: ignore[method-assign]
    with pytest.raises(Killed):
        log.write("c", [queued(2), Event(E.WORK_STALLED, AT, {"job": "s", "leader": "n1"}), queued(3)])
    log.close()
    survivor.write("c", [queued(2), queued(3), Event(E.WORK_STALLED, AT, {"job": "s", "leader": "n1"}), queued(4)])
    survivor.close()
    assert sorted(jobs(tmp_path)) == ["j1", "j2", "j3", "j4", "s"]


# -- failures of the shared marker -------------------------------------------------------------------------------------


def test_a_frozen_node_does_not_silence_the_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_log, "PATIENCE_SECONDS", 0.01)
    frozen, other = (SharedLog(tmp_path / "coordination.log", line) for _ in range(2))
    with frozen._written.turn():
        other.write("c", [queued(1)])
        other.write("c", [queued(2)])
    for log in (other, frozen):
        log.write("c", [queued(2), queued(3)])
        log.close()
    assert jobs(tmp_path) == ["j1", "j2", "j3"]


def test_node_writes_all_events_if_the_marker_cannot_be_written(tmp_path: Path) -> None:
    """The node may write the log files but cannot create new files in their directory."""
    (tmp_path / ".coordination.log.written").mkdir()
    log = SharedLog(tmp_path / "coordination.log", line)
    log.write("c", [queued(1)])
    log.write("c", [queued(2)])
    log.close()
    assert jobs(tmp_path) == ["j1", "j2"]


@pytest.mark.parametrize("note", ["", "null", '["x", 1]', '[{"c": 5}, []]', "\x00" * 100])
def test_invalid_marker_is_ignored(tmp_path: Path, note: str) -> None:
    (tmp_path / ".coordination.log.written").write_text(note)
    log = SharedLog(tmp_path / "coordination.log", line)
    log.write("c", [queued(1)])
    log.close()
    assert jobs(tmp_path) == ["j1"]


def test_logging_continues_after_the_directory_is_emptied(tmp_path: Path) -> None:
    logs = [SharedLog(tmp_path / "coordination.log", line) for _ in range(2)]
    logs[0].write("c", [queued(1)])
    for file in tmp_path.iterdir():
        file.unlink()
    for log in (SharedLog(tmp_path / "coordination.log", line), *logs):
        log.write("c", [queued(2)])
        log.close()
    assert jobs(tmp_path) == ["j2"]


def test_marker_fits_in_a_page(tmp_path: Path) -> None:
    """A larger write is not atomic, so a killed node could leave half of it."""
    log = SharedLog(tmp_path / "coordination.log", line)
    for n in range(12):
        said = [Event(E.WORK_STALLED, AT + n, {"job": f"{n}.{job}", "leader": "n1"}) for job in range(400)]
        log.write(f"{n:016x}", [queued((1 << 40) + n), *said])
    log.close()
    assert shared_log.PAGE_BYTES / 2 < (tmp_path / ".coordination.log.written").stat().st_size < shared_log.PAGE_BYTES
