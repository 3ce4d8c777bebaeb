"""Games wait for a snapshot of their source, and models do not."""

from __future__ import annotations

import math

import pytest

from coordination.leader.components.following import FolderOffer, Serial, StateOrigin
from p2p.features.components.delivery import releases, roles
from p2p.features.components.delivery.releases import Releases
from p2p.features.components.delivery.roles import FollowedRole
from p2p.features.components.delivery.volumes import EditionReader
from tests.unit.p2p.snapshots.attempt import read

pytestmark = pytest.mark.system


class Publisher:
    """Passes the released editions of a source to a follower."""

    def __init__(self, source, follower):
        self.source, self.follower = source, follower
        self.releases = Releases("out", source.out_folder, lambda: source.now)
        self.recorded_at, self.number = -math.inf, 0

    def deliver(self):
        self.releases.note(self.source.out_folder.newest)
        self.releases.release(self.recorded_at)
        if (released := self.releases.released) is not None:
            self.number += 1
            serial = Serial(self.source.job.attempt, StateOrigin.EDITION, self.number)
            self.follower.get([EditionReader(self.source.store).read(FolderOffer("a.0", 0, serial, released.roots))])
        return read(self.follower.out)

    def saved(self, files, deleted=()):
        self.source.saved(files, deleted)
        return self.deliver()

    def record(self):
        self.recorded_at = self.source.now
        return self.deliver()


@pytest.fixture
def publisher(source, follower):
    return Publisher(source, follower)


def test_games_and_the_marker_after_them_wait_for_a_snapshot(publisher):
    assert publisher.saved({"1.gz": b"1"}) == {}
    first = publisher.source.now
    assert publisher.saved({"2.gz": b"2", "done": b"yes"}) == {}
    assert "snapshot" in publisher.releases.lateness()
    publisher.recorded_at = first
    assert publisher.deliver() == {"1.gz": b"1"}
    assert publisher.record() == {"1.gz": b"1", "2.gz": b"2", "done": b"yes"}
    assert publisher.releases.needs_at is None


def test_model_and_its_settings_pass_the_lines_that_wait_beside_them(source, publisher):
    source.appending.add("scores")
    source.appended("scores", b"1\n")
    first = {"model.pt": b"1", "config": b"1"}
    assert publisher.saved(first) == first
    assert publisher.record() == first | {"scores": b"1\n"}
    source.appended("scores", b"2\n")
    second = {"model.pt": b"2", "config": b"2"}
    assert publisher.saved(second) == second | {"scores": b"1\n"}
    assert publisher.record() == second | {"scores": b"1\n2\n"}


def test_numbered_weights_that_are_saved_again_do_not_wait(publisher):
    publisher.saved({"rank0.bin": b"1"})
    assert publisher.saved({"rank0.bin": b"2"}) == {"rank0.bin": b"2"}


def test_game_that_its_source_deletes_while_it_waits_is_still_delivered(source, publisher):
    publisher.saved({"1.gz": b"1"})
    publisher.saved({"2.gz": b"2"}, deleted=["1.gz"])
    assert publisher.record() == {"1.gz": b"1"}
    source.advance(releases.OFFER_SECONDS)
    assert publisher.deliver() == {"2.gz": b"2"}


def test_restored_games_do_not_wait(source, follower):
    source.saved({"1.gz": b"1"})
    source.run(60)
    assert Publisher(source.resumed(), follower).saved({}) == {"1.gz": b"1"}


def test_games_do_not_wait_forever(source, publisher):
    publisher.saved({"1.gz": b"1"})
    source.advance(releases.LONGEST_HOLD_SECONDS)
    assert publisher.deliver() == {"1.gz": b"1"}


@pytest.mark.parametrize(
    ("role", "paths"),
    [
        (FollowedRole.GAME, "games/actor3-17.pt out/17.npz selfplay/model-3/a1.npz out/all.jsonl rollouts/latest.pkl"),
        (FollowedRole.MODEL, "models/17.npz checkpoints/episode_100.pt out/step-5.pt out/3.onnx data/theta.npy"),
        (FollowedRole.OTHER, "out/done out/config.json"),
    ],
)
def test_role_is_guessed_from_the_path(role, paths):
    assert {path: roles.role_by_name(path.encode()) for path in paths.split()} == dict.fromkeys(paths.split(), role)
