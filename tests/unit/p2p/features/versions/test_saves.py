"""Which states of a service's outputs are offered, on real files with a simulated clock."""

import io
import os
import random
import zipfile

import pytest

from coordination.queue.versions.making import SaveHistory
from p2p.features.versions.save_times import SCAN_SECONDS
from p2p.features.versions.saves import ServiceSaves
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.listing.places import DeclaredOutputs
from p2p.snapshots.restored import Contents
from p2p.snapshots.storing.into_store import Capture
from tests.unit.p2p.snapshots.attempt import START, Attempt, read
from tests.unit.p2p.snapshots.conftest import _simulated_costs  # noqa: F401


class Service(Attempt):
    """`versions` has the files of each save that it has offered, and `history` is what the leader remembers."""

    def __init__(self, folder, *patterns, number=1, store=None, start=START):
        patterns = [f"out/{pattern}" for pattern in patterns]
        super().__init__(folder, number, store, start, service=True, publish="name", output_paths=patterns)
        self.versions, self.history, self.saves = [], [], None

    def restart_node(self):
        places, clocks = DeclaredOutputs(self.job), dict.fromkeys(("clock", "wall_clock"), lambda: self.now)
        activity = FileActivity(places, self, started=self.now, borrowed={}, **clocks)
        capture = Capture(places, self.store, int)
        self.saves = ServiceSaves(activity, capture, self, SaveHistory(self.history, 0), clocks["clock"])

    def publish(self, seconds, keep=0):
        if self.saves is None:
            self.restart_node()
        for _ in range(round(seconds / SCAN_SECONDS)):
            self.advance(SCAN_SECONDS)
            self.offer(self.saves.scan())
            if keep:
                self.saves.delete_old(keep)
        return self.versions

    def offer(self, paths, is_published=True):
        for saved in self.saves.store(paths) if paths else ():
            entries = self.store.tree(saved.root).entries
            files = {entry.path.decode()[4:]: self.store.read_object(entry.object, entry.size) for entry in entries}
            self.versions.append(files)
            self.history.append((saved.path, saved.mtime_us, is_published))
            self.saves.note_settled(saved, is_published=is_published)

    def restarted(self):
        patterns = (pattern[4:] for pattern in self.job.spec.published)
        later = Service(self.folder, *patterns, number=self.job.attempt + 1, store=self.store, start=self.now + 1)
        later.restore(self.snapshots[-1])
        later.history = self.history
        return later


def batches(service, count, lines=3, pause=0.0, seconds=0.6):
    """Keeps each file open while it works, or with a `pause` opens it for each line."""
    for number in range(count):
        if pause:
            for _ in range(lines):
                service.write(f"{number}.jsonl", b"row\n", "ab")
                yield pause
        else:
            yield from service.write_slowly(f"{number}.jsonl", b"row\n" * lines, seconds)


def whole_batches(numbers, lines=3):
    return [{f"{number}.jsonl": b"row\n" * lines} for number in numbers]


@pytest.mark.parametrize("how", [{}, {"seconds": 30}, {"pause": 0.4}, {"pause": 3}])
def test_each_batch_is_published_once_and_whole(tmp_path, how):
    service = Service(tmp_path, "*")
    service.start(batches(service, 4, **how))
    assert service.publish(135 if "seconds" in how else 45) == whole_batches(range(4))


@pytest.mark.parametrize("is_numbered", [True, False])
@pytest.mark.parametrize("seed", range(6))
def test_generated_checkpoints_are_never_mixed_or_half(tmp_path, seed, is_numbered):
    chance, service = random.Random(seed), Service(tmp_path, "checkpoint-*" if is_numbered else "model")
    names = chance.sample(["config.json", "model.pt", "optimizer.pt", "state.txt"], chance.randint(2, 4))
    gap, rest = chance.choice([0, 0.3, 2]), chance.choice([12, 25])

    def program():
        for step in range(4):
            for name in names:
                path = f"checkpoint-{step}/{name}" if is_numbered else f"model/{name}"
                yield from service.write_slowly(path, b"%d" % step * 200, chance.choice([0.01, 1.5]))
                yield gap * chance.uniform(0.7, 1)
            yield rest
            for name in names if is_numbered and step else ():
                service.delete(f"checkpoint-{step - 1}/{name}")
                yield 0.3

    service.start(program())
    versions = service.publish(4 * (rest + 16))
    assert [list(files.values()) for files in versions] == [[b"%d" % step * 200] * len(names) for step in range(4)]


def test_checkpoint_waits_for_the_weights_that_the_last_one_had(tmp_path):
    service = Service(tmp_path, "checkpoint-*")

    def program():
        for step, pause in ((1, 0), (2, 45)):
            service.write(f"checkpoint-{step}/config.json", b"{}")
            yield pause
            service.write(f"checkpoint-{step}/model.pt", b"weights")
            yield 10

    service.start(program())
    assert [len(files) for files in service.publish(100)] == [2, 2]


@pytest.mark.parametrize("folder", ["checkpoint-{}", "checkpoint-1"])
def test_checkpoint_waits_for_all_its_shards(tmp_path, folder):
    service = Service(tmp_path, "checkpoint-*")

    def program():
        for step, pause in enumerate((0.2, 0.2, 30)):
            for shard in (1, 2, 3):
                service.write(f"{folder.format(step)}/model-0000{shard}-of-00003.bin", b"%d" % step)
                yield pause
            yield 9

    service.start(program())
    assert [list(files.values()) for files in service.publish(150)] == [[b"%d" % step] * 3 for step in range(3)]


def test_checkpoints_that_replace_each_other_quickly_are_published(tmp_path):
    service = Service(tmp_path, "checkpoint-*")

    def program():
        for step in range(10):
            for name in ("model.pt", "state.txt"):
                service.write(f"checkpoint-{step}/{name}", b"%d" % step)
            for name in ("model.pt", "state.txt") if step else ():
                service.delete(f"checkpoint-{step - 1}/{name}")
            yield 3

    service.start(program())
    assert [list(files.values()) for files in service.publish(30)] == [[b"%d" % step] * 2 for step in range(1, 10)]


def test_scan_that_misses_part_of_a_save_does_not_shift_the_later_ones(tmp_path):
    service = Service(tmp_path, "model")

    def program():
        for step in range(12):
            for name in "ab":
                service.write(f"model/{name}", b"%02d" % step)
                yield 0.3
            yield 2.4

    service.start(program())
    service.publish(8)
    service.advance(3.9)  # the next scan finds b of one save, and a of the next
    versions = service.publish(26)
    assert [list(files.values()) for files in versions[-7:]] == [[b"%02d" % step] * 2 for step in range(5, 12)]


def test_model_that_is_rewritten_quickly_is_published(tmp_path):
    service = Service(tmp_path, "model")

    def program():
        for step in range(20):
            service.write("model/weights", b"%d" % step)
            yield 0.8

    service.start(program())
    assert len(service.publish(20)) >= 15


def test_one_file_that_collects_results_is_published_by_a_deadline(tmp_path):
    service = Service(tmp_path, "0.jsonl")
    service.start(batches(service, 1, lines=100, pause=3))
    assert len(service.publish(70)) == 1


def test_what_is_never_whole_is_not_published_and_is_named(tmp_path):
    service, archive = Service(tmp_path, "*"), io.BytesIO()
    with zipfile.ZipFile(archive, "w") as file:
        file.writestr("rows", "x" * 100)
    service.publish(1)
    service.write("0.npz", archive.getvalue()[:50])
    service.publish(1)
    for name in ("1.npz.tmp", ".2.npz", "open.log"):
        service.write(name, archive.getvalue())
    service.write("empty", b"")
    service.opened.add("open.log")
    assert service.publish(61) == [] and service.saves.problem() == "'out/0.npz' is cut off"
    service.rename("1.npz.tmp", "1.npz")
    assert [list(files) for files in service.publish(SCAN_SECONDS)] == [["1.npz"]]


def test_given_files_are_neither_published_nor_deleted_and_old_saves_are_deleted(tmp_path):
    service = Service(tmp_path, "*.jsonl", "model")
    service.write("uploaded.jsonl", b"mine\n")
    service.watcher.start_from(Contents())
    service.write("model", b"weights")
    service.start(batches(service, 5))
    assert len(service.publish(10, keep=2)) == 6
    service.restart_node()
    assert len(service.publish(10, keep=1)) == 6
    assert sorted(read(service.out)) == ["4.jsonl", "model", "uploaded.jsonl"]


def checkpoints(service, pause=lambda step: 1, folder="checkpoint-{}"):
    for step in range(100):
        service.write(f"{folder.format(step)}/model.pt", b"%02d" % step)
        yield pause(step)
        service.write(f"{folder.format(step)}/optimizer.pt", b"%02d" % step)
        yield 12


def test_checkpoint_that_the_program_has_pruned_is_not_published_again(tmp_path):
    service = Service(tmp_path, "checkpoint-*")
    service.start(checkpoints(service))
    assert len(service.publish(20)) == 2
    service.delete("checkpoint-0/optimizer.pt")
    service.restart_node()
    assert [len(files) for files in service.publish(18)] == [2] * 3


def test_pause_is_no_rest_for_a_save_that_began_just_before_it(tmp_path):
    service = Service(tmp_path, "checkpoint-*")
    service.start(checkpoints(service))
    service.publish(25.5)
    service.advance(0.6)
    service.now, service._resumes_at = service.now + 30, service._resumes_at + 30
    service.saves.note_resumed()
    assert [len(files) for files in service.publish(20)] == [2] * 4


def test_one_slow_save_is_forgotten(tmp_path):
    service = Service(tmp_path, "model")
    service.start(checkpoints(service, lambda step: 7 if step == 2 else 0.1, "model"))
    assert list(service.publish(135)[-1].values()) == [b"10"] * 2


def test_unreadable_save_is_named_and_not_tried_again(tmp_path):
    service = Service(tmp_path, "*")
    service.publish(1)
    service.write("0/config", b"text")
    (service.out / "0/base").symlink_to(tmp_path / "absent")
    service._touch(service.out / "0/base")
    assert service.publish(61) == service.saves.scan() == [] and "0/base' is unreadable" in service.saves.problem()


def test_withheld_save_is_not_deleted_after_a_restart(tmp_path):
    service = Service(tmp_path, "*")
    service.publish(1)
    service.write("withheld", b"row")
    service.offer(service.saves.after_exit(), is_published=False)
    service.write("published", b"row")
    service.publish(5)
    service.restart_node()
    assert len(service.publish(5, keep=1)) == 2 and sorted(read(service.out)) == ["published", "withheld"]


def test_path_that_changes_after_its_publication_is_not_deleted(tmp_path):
    service = Service(tmp_path, "*")
    service.start(batches(service, 2))
    service.publish(6)
    service.write("0.jsonl", b"more\n", "ab")
    service.saves.delete_old(1)
    assert sorted(read(service.out)) == ["0.jsonl", "1.jsonl"]


def test_next_attempts_publish_only_what_was_finished_and_unpublished(tmp_path):
    service = Service(tmp_path, "*")
    service.watcher.start_from(Contents())
    service.start(batches(service, 100, seconds=6))
    assert service.publish(16) == whole_batches([0, 1])
    service.run(24.5)  # the leader is away, and the seventh batch is half written
    service.snapshots.append(service.end(was_killed=True, was_asked=True).taken)
    later = service.restarted()
    assert later.publish(30) == whole_batches([2, 3])
    later.write("later.jsonl", b"row\n")
    later.run(30)
    assert [list(files) for files in later.restarted().publish(30)] == []


def test_interruption_leaves_only_the_saves_that_are_known_to_have_ended(tmp_path):
    service = Service(tmp_path, "*")
    service.start(batches(service, 100, seconds=0.4))
    service.publish(10.25)
    service.write("flushed", b"row\n" * 3)
    os.utime(service.out / "flushed", (1, 1))  # as after a rename, the ctime is later
    published, (half,) = len(service.versions), service.opened
    service.opened.clear()
    service.offer(service.saves.after_interruption())
    assert len(service.versions) > published + 1 and {"flushed": b"row\n" * 3} in service.versions
    assert all(files.get(half) is None and b"row\n" * 3 in files.values() for files in service.versions)


def test_successful_exit_completes_the_last_save(tmp_path):
    service = Service(tmp_path, "*")
    service.publish(1)
    service.write("0.jsonl", b"row\n" * 3)
    service.offer(service.saves.after_exit())
    assert service.versions == whole_batches([0])
