"""Which earlier runs a component continues, and what ``run`` says about that."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from p2p.cli.run.earlier_copies import EarlierCopies


@pytest.fixture
def records():
    """The players of the second run continued those of the first, and have left nothing."""
    found = {}
    for run, continues in [(1, []), (2, ["players1"])]:
        ids = {name: f"{name}{run}" for name in ("learner", "players")}
        for id in ids.values():
            component = {"job": ids["learner"], "ids": ids, "continues": continues}
            found[id] = {"id": id, "state": "completed", "attempt": 1, "component": component}
    return found


@pytest.fixture
def earlier(records, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(EarlierCopies, "_read_project_after", lambda self, id: [])
    monkeypatch.setattr(EarlierCopies, "_roots", lambda self, record: [(0, ["root"])] * (record["id"] == "players1"))
    return EarlierCopies(SimpleNamespace(get=lambda path: records[path.rpartition("/")[2]]), tmp_path)


def test_copy_that_has_left_nothing_continues_from_the_run_before(earlier):
    earlier.run = ("2", "learner2")
    assert [run.id for run in earlier.of("players")] == ["players1"]


@pytest.mark.parametrize("deleted", ["learner2", "players2"])
def test_older_files_do_not_stand_in_for_deleted_ones(earlier, records, deleted):
    earlier.run = ("2", "learner2")
    records[deleted]["files_deleted"] = {"at": 1, "reason": "by a user"}
    assert earlier.of("players") == []


def test_user_is_warned_if_the_project_names_no_earlier_run(earlier):
    assert earlier.of("players") == []
    assert earlier.describe({"name": "players"}).startswith("warning: players starts from the project alone")
