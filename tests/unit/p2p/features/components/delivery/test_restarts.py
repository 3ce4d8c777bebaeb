"""A follower or a source resumes from a snapshot, and each game is still used once."""

from __future__ import annotations

import errno
import json
from contextlib import nullcontext
from random import Random

import pytest

from coordination.queue.tables.snapshots import COMPLETED
from p2p.features.components.delivery import in_snapshots
from p2p.features.components.delivery.repetitions import SourceWentBack
from tests.unit.p2p.features.components.delivery.folders import Follower
from tests.unit.p2p.features.components.delivery.test_followed_folder import SEEDS
from tests.unit.p2p.snapshots.attempt import read

pytestmark = pytest.mark.system


def test_followers_folder_matches_its_checkpoint(tmp_path, source):
    follower = Follower(tmp_path, source.store, {"old": b"0", "old-used": b"0"})
    editions = source.saved({"deleted": b"1", "moved": b"2", "later": b"3"})
    follower.get(editions)
    for name in ("deleted", "old-used"):
        follower.delete(name)
    (follower.out / "moved").rename(follower.out / "moved.used")
    follower.checkpoint()
    expected, times = read(follower.out), follower.mtimes()
    follower.delete("later")
    follower = follower.resumed()
    assert (read(follower.out), follower.mtimes()["later"]) == (expected, times["later"])
    assert follower.get(editions) == expected


def test_deletion_long_after_the_checkpoint_gets_a_snapshot(source, follower):
    follower.get(editions := source.saved({"1": b"1"}))
    follower.checkpoint()
    follower.delete("1")
    follower.run(30)
    assert follower.resumed().get(editions) == {}


def test_deliveries_alone_cause_no_snapshot(source, follower):
    follower.get(source.saved({"model": b"1"}))
    follower.checkpoint()
    follower.get(source.saved({"model": b"2", "other": b"3"}))
    follower.run(60)
    assert len(follower.snapshots) == 1


def test_full_disk_costs_neither_the_checkpoint_nor_the_result(follower):
    def make_room(size):
        if size > room:
            raise OSError(errno.ENOSPC, "full")

    room = 1_000
    follower.received._make_room = make_room
    follower.write("cache", bytes(2_000))
    follower.checkpoint()
    assert (len(follower.snapshots), follower.followed.local.unprotected) == (1, {"'cache'"})
    room = 0
    follower.write("cache", b"")
    assert [entry.path for entry in follower.end(COMPLETED).outputs.entries] == [b"checkpoint"]


def test_snapshot_keeps_the_last_consumed_lines_for_a_comparison(source, follower):
    source.appending.add("games")
    follower.get(source.appended("games", b"1\n2\n"))
    follower.delete("games")
    follower.checkpoint()
    for root in source.editions[-1]:
        source.store.drop(root)
    source.store.sweep()
    follower, source = follower.resumed(), source.resumed()
    assert follower.get(source.appended("games", b"1\n")) == {}
    assert follower.get(source.appended("games", b"2\n3\n")) == {"games": b"3\n"}


def test_large_model_is_not_in_the_followers_snapshot_and_is_delivered_again(monkeypatch, tmp_path, source):
    monkeypatch.setattr(in_snapshots, "LARGE_BYTES", 10_000)
    follower = Follower(tmp_path, source.store, {"model": b"untrained"})
    follower.get(editions := source.saved({"model": bytes(10_000)}))
    follower.checkpoint()
    assert follower.snapshots[-1].snapshot.whole.size < 1_000
    assert follower.resumed().get(editions) == {"model": bytes(10_000)}


@pytest.mark.parametrize("next_host", ["first", "second"])
def test_directory_of_a_host_matches_the_checkpoint(tmp_path, source, next_host):
    for host in ("first", "second"):
        (tmp_path / host).mkdir()
    follower = Follower(tmp_path, source.store, cwd=str(tmp_path / "first"))
    follower.get(editions := source.saved({"1": b"1", "2": b"2"}))
    follower.delete("1")
    follower.checkpoint()
    follower.delete("2")
    assert follower.resumed(cwd=str(tmp_path / next_host)).get(editions) == {"2": b"2"}


def test_files_that_their_source_has_lost_stay_and_are_not_repeated(source, follower):
    follower.get(source.saved({"1": b"1", "2": b"2"}))
    follower.delete("1")
    source = source.resumed()
    assert follower.get(source.publish()) == {"2": b"2"}
    assert follower.get(source.saved({"1": b"1", "2": b"2", "3": b"3"})) == {"2": b"2", "3": b"3"}


def test_consumed_file_that_its_source_had_deleted_does_not_return_with_a_snapshot(source, follower):
    follower.get(source.saved({"1": b"1"}))
    source.run(60)
    follower.delete("1")
    follower.get(source.saved({"2": b"2"}, deleted=["1"]))
    assert follower.get(source.resumed().publish()) == {"2": b"2"}


@pytest.mark.parametrize("name", ["games", "train.log"])
def test_other_lines_after_lost_ones_fail_the_follower_unless_they_are_a_log(source, follower, name):
    source.appending.add(name)
    source.write(name, b"first\n")
    source.run(60)
    follower.get(source.appended(name, b"repeated\ngame a\n"))
    source = source.resumed()
    source.appending.add(name)
    follower.get(source.appended(name, b"repeated\n"))
    with pytest.raises(SourceWentBack) if name == "games" else nullcontext():
        follower.get(source.appended(name, b"game b\n"))
    assert read(follower.out) == {name: b"first\nrepeated\ngame a\n" + (b"" if name == "games" else b"game b\n")}


def test_half_of_a_model_in_a_snapshot_is_not_delivered_by_later_attempts(source, follower):
    follower.get(source.saved({"model.pt": b"whole"}))
    source.opened.add("model.pt")
    source.write("model.pt", b"ha")
    source.run(90)
    for step in (b"1", b"2"):
        source = source.resumed()
        assert follower.get(source.saved({"step": step})) == {"model.pt": b"whole", "step": step}
        assert source.out_folder.lateness() == "'out/model.pt' was left unfinished by an earlier attempt"
        source.run(60)
    assert follower.get(source.saved({"model.pt": b"next"}))["model.pt"] == b"next"


def test_consumed_file_returns_with_a_warning_if_no_append_to_it_has_been_seen(source, follower):
    follower.get(source.appended("games", b"1\n"))
    follower.delete("games")
    source.restart_node()
    assert follower.get(source.appended("games", b"2\n")) == {"games": b"1\n2\n"}
    assert follower.codes() == ["followed_conflict"]


@pytest.mark.parametrize("seed", range(SEEDS))
def test_each_game_is_used_once_whatever_is_lost(source, follower, seed):
    """The player writes each game three times. The learner deletes its files and its batches, and has an offset."""
    dice = Random(seed)
    is_open = dice.random() < 0.5

    def play():
        number = len(list(source.out.glob("*.json")))
        source.appending = {"all.jsonl", "batch.jsonl"} if is_open else set()
        for name in (f"{number}.json", "all.jsonl", "batch.jsonl"):
            source.write(name, b"%d\n" % number, "ab")
        return number + 1

    def learn():
        saved = follower.job.cwd / "checkpoint"
        used = json.loads(saved.read_bytes()) if saved.exists() else {"files": "", "batch": "", "all": ""}
        for name, data in read(follower.out).items():
            if name == "all.jsonl":
                used["all"] += data.decode()[len(used["all"]) :]
            else:
                used["batch" if name == "batch.jsonl" else "files"] += data.decode()
                follower.delete(name)
        follower.write("../checkpoint", json.dumps(used).encode())
        return used

    most = 0
    while most < 2 and not is_open:  # until an append has been seen; see the previous test
        most = play()
        follower.get(source.publish())
        follower.checkpoint(json.dumps(learn()).encode())
    for _ in range(40):
        match dice.choice(["play", "play", "play", "deliver", "deliver", "learn", "snapshot", "loss", "restart"]):
            case "play":
                most = max(most, play())
            case "deliver":
                follower.get(source.publish(12))
            case "learn":
                learn()
            case "snapshot":
                dice.choice([source, follower]).run(30)
            case "restart":
                dice.choice([source, follower]).restart_node()
            case "loss" if dice.random() < 0.5:
                source = source.resumed()
            case "loss":
                follower = follower.resumed()
    while play() <= most:
        pass
    follower.get(source.publish())
    used = {form: sorted(map(int, text.split())) for form, text in learn().items()}
    assert used == {form: list(range(most + 1)) for form in used}


@pytest.fixture
def resumed(source, follower):
    """The next attempt of a source that has delivered three games, of which its snapshot has the first."""
    source.saved({"game-1.gz": b"1"})
    source.run(60)
    follower.get(source.saved({"game-2.gz": b"2", "game-3.gz": b"3"}))
    follower.delete("game-2.gz")
    return source.resumed()


@pytest.mark.parametrize("restart", ["none", "node before", "node after", "attempt"])
def test_games_that_return_with_other_bytes_count_once(resumed, follower, restart):
    follower.get(resumed.publish())
    if restart == "attempt":
        follower.checkpoint()
        follower = follower.resumed()
    elif restart == "node before":
        follower.restart_node()
    follower.get(editions := resumed.saved({"game-2.gz": b"again 2", "game-3.gz": b"again 3", "game-4.gz": b"4"}))
    if restart == "node after":
        follower.restart_node()
        follower.get(editions)
    assert sorted(read(follower.out)) == ["game-1.gz", "game-3.gz", "game-4.gz"]


def test_games_that_may_return_under_other_names_fail_the_follower(resumed, follower):
    with pytest.raises(SourceWentBack, match=r"'game-2\.gz', 'game-3\.gz'"):
        follower.get(resumed.saved({"late.gz": b"again 2"}))
    assert "late.gz" not in read(follower.out)


@pytest.mark.parametrize("again", [b"1", b"other"])
def test_consumed_games_of_a_source_that_starts_over_count_once(source, follower, again):
    """``slot-0`` is a name that the source uses for one batch after another."""
    follower.get(source.saved({"1.gz": b"1", "slot-0": b"a", "latest": b"a"}))
    follower.get(source.saved({"slot-0": b"b"}))
    source.run(60)
    for name in read(follower.out):
        follower.delete(name)
    source = source.resumed()
    assert follower.get(source.publish()) == {}
    new = {"2.gz": b"2", "slot-0": b"c", "latest": b"c"}
    assert follower.get(source.saved({"1.gz": again, **new})) == new


def test_lost_model_is_followed_by_one_with_another_number(source, follower):
    follower.get(source.saved({"model-170.pt": b"lost"}))
    assert follower.get(source.resumed().saved({"model-165.pt": b"new"}))["model-165.pt"] == b"new"


def test_equal_repetitions_cause_no_warning(resumed, follower):
    for number in (2, 3, 4):
        follower.get(resumed.saved({f"game-{number}.gz": b"%d" % number}))
    assert follower.codes() == []


def test_source_that_has_lost_nothing_or_only_a_model_causes_no_warning(source, follower):
    follower.get(source.saved({"game-1.gz": b"1", "status": b"1"}))
    source.run(60)
    follower.get(source.saved({"latest.pt": b"1"}))
    files = {"game-2.gz": b"2", "status": b"2", "latest.pt": b"2"}
    assert follower.get(source.resumed().saved(files, deleted=["game-1.gz"])) == files
    assert follower.codes() == []


def test_older_snapshot_of_a_running_source_causes_no_warning(source, follower):
    source.saved({"game-1.gz": b"1"})
    source.run(60)
    follower.get(source.saved({"game-2.gz": b"2", "status": b"1"}))
    follower.get(source.from_snapshot())
    follower.get(source.saved({"game-3.gz": b"3", "status": b"2"}, deleted=["game-2.gz"]))
    assert follower.codes() == []


def test_loss_is_noticed_after_the_snapshot_of_the_lost_attempt_was_delivered(source, resumed, follower):
    follower.get(source.from_snapshot())
    follower.get(resumed.publish())
    assert "game-2.gz" not in follower.get(resumed.saved({"game-2.gz": b"again 2"}))
