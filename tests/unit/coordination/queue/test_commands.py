"""Encoding of journal entries: commands round-trip, and unknown entries raise an error."""

from __future__ import annotations

from dataclasses import fields
from typing import Any

import msgpack
import pytest

from coordination.queue import commands as c
from coordination.releases import LEVEL, PREVIOUS_LEVEL
from tests.unit.coordination.drive import new_job

EVERY_COMMAND = [
    c.Submit(1, (new_job("a"), new_job("b", depends_on=("a",), unique_key="ключ")), "k", "d"),
    c.Submit(1, (), "", ""),
    c.Claim(1, "w", (c.Pick(1, '["GPU-1"]'), c.Pick(2, None))),
    c.Begin(1, "w", (c.Began("a", 1, 2),)),
    c.Begin(1, "w", (c.Began("a", 1, 2, b'{"step":7}'), c.Began("b", 1, 2))),
    c.Finish(1, (c.AttemptDone("a", 1, "w", False, None, "boom\n\0", 137, True, 3, "exit"),)),
    c.Finish(1, (c.AttemptDone("a", 1, "w", False, None, "x", 1, True, 3, "cuda_oom", 24_000, b'{"step":7}'),)),
    c.Finish(1, (), inherits=True),
    c.Finish(1, (c.AttemptDone("a", 1, "w", True, b"\x00\xff", None, 0, True, 3, "exit"),)),
    c.Expire(1, (c.Lapse("a", 1, "timeout"),)),
    c.Release(1, ("a", "b"), "why", "k"),
    c.Cancel(1, ("a",), "why"),
    c.Cancel(1 << 62, ("", "ключ", "\u2603 " * 20, "\U0001f40d"), "why", "k"),
    c.Retry(1, "a", "k"),
    c.Wake(1, 10),
    c.Clear(1, 5, True, 10),
    c.Prune(1, ("failed",), 5, -1, 10),
    c.ChangeAccess(1, (c.AccessChange("user", "ann", "{}", ""), c.AccessChange("user", "bob", "", None))),
    c.SettleNotifications(1, (c.Settled(3, 1, "sent", "{}"),)),
    c.Audit(1, (c.AuditRecord("1", 1, None, "cluster", "::1", "n", "POST /clean", "", 200),)),
    c.MarkJobs(1, ("a",), "pin"),
    c.ForgetWorkers(1, ("w",), "why"),
    c.ClaimGang(1, 7, (c.Place("w", '["GPU-1"]'), c.Place("v", None))),
    c.MarkNode(1, "w", True, False, 0, "why"),
    c.MarkNode(1, "w", False, True, 5, "why"),
    c.RetryMany(1, ("a", "b")),
    c.RetryArray(1, "a", ("a.2",), ("0" * 64,), "1-3%2", "{}", 50, "{}", 3, 0, 0, ""),
    c.PutSchedule(1, "s", "{}", "api", 5),
    c.DropSchedule(1, "s", "file"),
    c.RunSchedule(1, "s", 5, 9, (new_job("a", array="1-3%2", no_retry="2"),), ""),
    c.RunSchedule(1, "s", 5, 9, (), "missed"),
    c.Release(1, ("a",), "why", skip_invalid=True),
    c.Lay(1, (b"part", b"part"), (("u", ""), ("v", "b")), ("c",), "k", "d", "{}", None, "ask", 5),
    c.Submit(1, (new_job("a", files=("0" * 64, "1" * 64)),), "k", "d"),
    c.Begin(1, "w", (c.Began("a", 1, 2, saved=b"{}"),)),
    c.Finish(1, (c.AttemptDone("a", 1, "w", True, None, None, 0, True, 3, "exit", outputs=b"{}", saved=b"{}"),)),
    c.PutFiles(1, "data/a", "0" * 64, 5, 1, "data", ("new",), -1, 3),
    c.PutFiles(1, "data/a", "0" * 64, 5, 1, "data", (), 0, 0, times="AAAA"),
    c.Finish(1, (), times=True),
    c.DropFiles(1, "data/a", 2),
    c.KeepSnapshots(1, (c.JobSnapshot("a", 1, 1, (b"{}", None)),)),
    c.KeepSnapshots(1, (c.JobSnapshot("a", 1, 1, (b"{}", None)),), by_attempt=True),
    c.DropSnapshots(1, (c.SpareSnapshot("a", 1, 0),), "space was needed on w"),
    c.KeepLogs(1, (c.AttemptLog("a", 1, 0, 5, 1, True),), "w", "0" * 64),
    c.NoteResume(1, "a.1", 2, ("--resume", "out/last.pt"), ""),
    c.ReachRungs(1, (c.Rung(2, 0.5), c.Rung(6, None)), "a.1", 1, "val", False, 3),
    c.NoteWaiting(1, ("a.0", "a.1"), 7),
    c.Watch(1, (c.Watched("kind", "play", "0a1b"), c.Watched("kind", "train", "2c3d", 2, 1, "j1", "w", "boom"))),
    c.Observe(1, (c.Trouble("pause", "kind a", "", "warning", "why", 1),), ((0, {"gpu busy": 5}),), c.Outage(0, 1, "")),
    c.Trim(1, "play size=9", 5, (("games-9", 7),)),
    c.Withdraw(1, ("a", "b"), "replaced", "key"),
    c.PinUrl(1, "a", "digest", "0" * 64, "mark", True),
    c.PinImage(1, "a", "a python:3", "[]", "", True),
    c.NoteHang(1, "a", 2, "it may be hung", True),
    c.KeepResumeChecks(1, (c.ResumeCheck("a", 2, False, "out/last.pt", "", 1, "out/last.pt"),)),
    c.NoteAttempts(1, (c.AttemptNote("a", 2, '{"started": 1}'),)),
    c.RollBack(1, "net", 3, "ann", only_own=True, may_empty=True, key="k"),
    c.MarkVersion(1, "net", 3, ("promoted",), ("",)),
    c.SetKeepRules(1, "{}"),
    c.TrimSeries(1, "play", "play size=9"),
    c.ExpireVersions(1),
    c.StartStandIn(1, "a", "b", "w"),
    c.RestartService(1, "a", 2, "there is net@2", "w"),
    c.MoveWindow(1, "a", 2, "policies"),
    c.PublishPaths(1, "a", 2, (c.SavedPath(b"batches/\xff", "0" * 64, 3, 1, "", 4, "digest"),)),
    c.Bind(1, 2, b"{}", ("0" * 64,), "no outputs", cancel=True),
    c.DeleteFiles(1, ("a",), "by hand", logs=True, inputs=True, force=True),
    c.Lay(1, (), (), (), "", "", "", (422, "there is no job 'b'", "jobs[3].depends_on[0]")),
]


@pytest.mark.parametrize("command", EVERY_COMMAND, ids=lambda command: type(command).__name__)
def test_command_survives_the_journal(command: c.Command) -> None:
    again = c.decode(c.encode(command))
    assert again == command
    assert type(again) is type(command)
    for field in fields(command):
        value, back = getattr(command, field.name), getattr(again, field.name)
        if isinstance(value, tuple):
            assert [type(item) for item in value] == [type(item) for item in back]


def test_every_command_is_in_the_table_above() -> None:
    assert {type(command) for command in EVERY_COMMAND} == set(c._TYPES.values())


def test_equal_commands_are_equal_bytes() -> None:
    assert c.encode(EVERY_COMMAND[0]) == c.encode(c.decode(c.encode(EVERY_COMMAND[0])))


@pytest.mark.parametrize(
    "entry",
    [
        pytest.param(msgpack.packb((1, "Explode", 5)), id="unknown name"),
        pytest.param(msgpack.packb((2, "Wake", 5, 5)), id="newer version"),
        pytest.param(msgpack.packb((0, "Wake", 5, 5)), id="older version"),
        pytest.param(msgpack.packb((1, "Wake", 5)), id="field missing"),
        pytest.param(msgpack.packb((1, "Wake", 5, 5, 5)), id="field too many"),
        pytest.param(msgpack.packb((1, "Expire", 5, (("a", 1),))), id="item short"),
        pytest.param(msgpack.packb((1, "Expire")), id="items missing"),
        pytest.param(msgpack.packb(5), id="no array"),
        pytest.param(msgpack.packb(()), id="empty array"),
        pytest.param(b"\xc1", id="not msgpack"),
        pytest.param(c.encode(EVERY_COMMAND[0])[:-1], id="truncated"),
        pytest.param(c.encode(EVERY_COMMAND[0]) + b"\x00", id="trailing bytes"),
    ],
)
def test_entry_this_build_does_not_know_is_an_unknown_command(entry: bytes) -> None:
    with pytest.raises(c.UnknownCommand):
        c.decode(entry)


def test_entries_of_the_first_build_are_read() -> None:
    """These entries were written before the newer fields existed."""
    job = ("a", "command", "default", 50, "{}", 3, 0, 0, 0, None, (), b"{}")
    done = ("a", 1, "w", False, None, "boom", 1, True, 3, "exit")
    submit = c.decode(msgpack.packb((1, "Submit", 5, (job,), "k", "d")))
    assert submit == c.Submit(5, (c.NewJob(*job),), "k", "d")
    finish = c.decode(msgpack.packb((1, "Finish", 5, (done,))))
    assert finish == c.Finish(5, (c.AttemptDone(*done),))
    assert isinstance(finish, c.Finish)
    assert (finish.items[0].gpu_memory_mb, finish.items[0].checkpoint) == (0, None)


def test_trailing_defaults_are_omitted() -> None:
    assert msgpack.unpackb(c.encode(c.Cancel(5, ("a",), "why")), use_list=False) == (1, "Cancel", 5, ("a",), "why")
    lapses = (c.Lapse("a", 1, "timeout"), c.Lapse("b", 1, "timeout", may_return=True))
    assert msgpack.unpackb(c.encode(c.Expire(5, lapses)), use_list=False) == (
        1, "Expire", 5, (("a", 1, "timeout"), ("b", 1, "timeout", "", True)),
    )  # fmt: skip


def test_new_field_is_written_once_every_voter_reads_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(c, "LATER", {"AttemptDone": ("metrics", "details"), "Finish": ("times", "descent")})
    done = c.AttemptDone("a", 1, "w", False, None, "boom", 1, True, 3, "cuda_oom", 8_000, b"{}")
    entry = c.Finish(5, (done._replace(metrics=b"{}"),), lineage=True, times=True)
    assert c.decode(c.encode(entry, LEVEL)) == entry
    assert c.decode(c.encode(entry, PREVIOUS_LEVEL)) == c.Finish(5, (done,), lineage=True)


def test_new_fields_come_last() -> None:
    """Otherwise an entry for the previous release could not omit them."""
    last = {name: tuple(field for field, _ in c._DEFAULTS[name][-len(later) :]) for name, later in c.LATER.items()}
    assert last == c.LATER


def test_unknown_version_error_names_the_supported_version() -> None:
    entry: Any = msgpack.packb((7, "Wake", 5, 5))
    with pytest.raises(c.UnknownCommand, match="'Wake' of version 7: this build knows 1"):
        c.decode(entry)
