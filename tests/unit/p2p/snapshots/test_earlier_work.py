"""An attempt that succeeds is judged by what it has done with the files of earlier attempts."""

from __future__ import annotations

import math
import mmap
import subprocess
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from coordination.queue.tables.snapshots import COMPLETED, FAILED, STOPPED
from p2p.runner.linux import process_tree
from p2p.snapshots import writers
from p2p.snapshots.earlier_work import rules
from p2p.snapshots.restored import contents_of
from p2p.snapshots.writers import JobWriters
from tests.unit.p2p.snapshots.attempt import Attempt, read

ERROR = {"attempt": 1, "error": "exit code 2: the loss is nan", "is_retried_by_hand": False}
EPOCHS = "write model.pt 1, write model.pt 2, write model.pt 3, write model.pt 4"
EVENTS, VALUES = "events.out.tfevents", "value" * 30
STANDS, HALF, TWICE = "the failure stands", "was interrupted while it was writing", "rows are there twice"


def do(attempt, steps):
    """Each step takes two seconds. The words after a file's name are its rows."""
    for step in filter(None, steps.split(", ")):
        verb, name, *words = step.split()
        data = "".join(f"{word}\n" for word in words).encode()
        if verb == "read":
            (attempt.out / name).read_bytes()
        elif verb == "copy":
            attempt.write(words[0], (attempt.out / name).read_bytes())
        elif verb == "move":
            (attempt.out / name).rename(attempt.out / words[0])
        elif verb == "reopen":
            (attempt.out / name).open("ab").close()
        elif verb == "delete":
            attempt.delete(name)
        elif verb == "close":
            attempt.opened.remove(name)
        elif verb == "start":
            attempt.running_stages[name] = writers.Stage(int(attempt.now * 1e9), hash(name), written_bytes=1_000)
        elif verb == "exit":
            del attempt.running_stages[name]
        elif verb == "restart":
            attempt.watcher.earlier_work.close()
            attempt.watch(is_adopted=True)
        elif verb != "wait":
            attempt.write(name, data, "ab" if verb == "append" else "wb")
            attempt.opened |= {name} if verb == "open" else set()
        attempt.run(int(name) if verb == "wait" else 2)
    return attempt


def epochs(steps):
    return ", ".join(steps.replace("{}", str(number)) for number in range(1, 6))


def after_error(attempt, **failure):
    final = attempt.end()
    attempt.job.spec.earlier_errors = [ERROR | failure]
    return attempt.next_attempt(final.taken)


def stop(attempt, **how):
    attempt.watcher.before_stop()
    return attempt.end(STOPPED, **{"was_asked": True, "was_killed": True, "graceful_from": attempt.now} | how)


def after_stop(attempt, **how):
    final = stop(attempt, **how)
    return attempt.next_attempt(final.taken)


def verdict(attempt):
    attempt.end(COMPLETED)
    return "; ".join(attempt.job.resumption.faults.problems)


@pytest.fixture
def first(tmp_path):
    return Attempt(tmp_path)


@pytest.mark.parametrize(
    ("failed", "retry"),
    [
        (EPOCHS, "read model.pt, write report.txt 1"),
        ("write model.pt 1", ""),
        ("write last.ckpt 1", "read last.ckpt, write report.txt 1"),
        ("write model.txt 1", "write report.txt 1"),
        ("write net 1", "read net"),
        ("write table.csv", ""),
        ("write data.txt 1, write model.txt 1", "write data.txt 1, read model.txt, write report.txt 1"),
        ("write model.pt 1, append train.log a, write failed", "append train.log b"),
        ("write model.pt 1", "copy model.pt final/model.pt"),
        ("write model.pt 1", "move model.pt final.pt"),
        ("write part-1.txt a, write part-2.txt", "write part-3.txt c"),
        ("write part-1.txt a, open part-2.txt b", "write part-3.txt c"),
        (EPOCHS, "restart node, write report.txt 1"),
        ("write part-1.txt a b, write part-2.txt a", "write part-3.txt a b, write part-4.txt a b"),
        ("write 1/rows.txt a b, write 2/rows.txt a", "write 3/rows.txt a b, write 4/rows.txt a b"),
        ("write cat.json {}, write dog.json {", "write owl.json {}, write elk.json { }"),
        ("write last.pt 1, append metrics.csv 1", "read last.pt, append metrics.csv 2"),
        (f"write v1/{EVENTS}.1 a, write last.pt 1", f"read last.pt, write v2/{EVENTS}.2 {VALUES}"),
        (f"write model.pt 1, write {EVENTS}.1 a", f"read model.pt, write {EVENTS}.2 {VALUES}, write small.pt 2"),
        ("append metrics.csv 1, write data.txt 1", "read data.txt, append metrics.csv 2, write model.pt 1"),
    ],
)
def test_failure_stands_if_the_retry_does_not_continue_its_files(first, failed, retry):
    second = do(after_error(do(first, failed)), retry)
    assert verdict(second).endswith(f"{STANDS}: exit code 2: the loss is nan")
    assert second.job.resumption.faults.exit_code == 2


@pytest.mark.parametrize(
    ("error", "code"), [("rank 1 on b: exit code 2: the loss is nan", 2), ("rank 1 on b: signal 9: exit code 2", None)]
)
def test_failure_of_a_gang_keeps_its_exit_code(first, error, code):
    second = after_error(do(first, EPOCHS), error=error)
    assert STANDS in verdict(second)
    assert second.job.resumption.faults.exit_code == code


@pytest.mark.parametrize(
    ("failed", "retry"),
    [
        (EPOCHS, EPOCHS),
        ("write last.pt 1, write best.pt 1", "read last.pt, write last.pt 2"),
        ("write step-1/model.pt 1, write best.pt 1", "read step-1/model.pt, write step-2/model.pt 2"),
        ("write red-fox/model.pt 1", "write shy-owl/model.pt 1"),
        ("write red-fox/model.pt 1", "read red-fox/model.pt, write shy-owl/model.pt 2"),
        ("write part-1.txt a", "write part-2.txt b, read part-1.txt"),
        ("write cat.png a, write dog.png b", "write owl.png c"),
        ("write run-7/1.txt a b, write run-7/2.txt a", "write run-8/1.txt a b, write run-8/2.txt a b"),
        ("write part-1.txt aa bb, write part-2.txt a b", "write part-3.txt aa bb, write part-4.txt aa bb"),
        ("write part-1.txt a b, write part-2.txt a", "write part-3.txt a b c, write part-4.txt a b"),
        ("write backup.pt 1", "read backup.pt, write model.pt 2, delete backup.pt"),
        ("write tried", ""),
        ("write x 1", "write model.pt 1"),
        ("write first-attempt.txt 1", "read first-attempt.txt"),
        ("append train.log a, write errors.txt a", "write model.pt 1"),
        ("write model.pt.tmp 1", "write model.pt 1"),
        ("write last.pt 1, write best.pt 1", "restart node, read last.pt, write last.pt 2"),
    ],
)
def test_retry_that_redoes_or_resumes_the_work_completes(first, failed, retry):
    assert verdict(do(after_error(do(first, failed)), retry)) == ""


@pytest.mark.parametrize("end", [after_error, after_stop])
@pytest.mark.parametrize(
    ("trained", "retry"),
    [
        ("write last.pt {}, append metrics.csv {}", "read last.pt, reopen metrics.csv"),
        (f"append {EVENTS}.1 {{}}, write last.pt {{}}", f"read last.pt, write {EVENTS}.2 {VALUES}"),
        (f"append v1/{EVENTS}.1 {{}}, write last.pt {{}}, write best.pt {{}}", f"read last.pt, write v2/{EVENTS}.2 a"),
        ("write last.pt {}, append results.csv {}", "read last.pt, reopen results.csv"),
        ("write checkpoint-{}/optimizer.pt {}, write best.pt {}", "read checkpoint-5/optimizer.pt"),
    ],
)
def test_training_that_resumes_after_its_last_checkpoint_completes(first, end, trained, retry):
    do(first, epochs(trained))
    assert verdict(do(end(first), f"{retry}, write report.txt 1")) == ""


@pytest.mark.parametrize(
    ("stopped", "retry", "is_half"),
    [
        (epochs("write last.pt {}, write best.pt {}"), "read last.pt, read best.pt", False),
        (epochs("write epoch-{}.pt {}, append results.csv {}"), "read epoch-5.pt", False),
        (epochs("append metrics.csv {}, write model.pt {}"), "read model.pt, reopen metrics.csv", False),
        (epochs("append metrics.csv {}, write model.pt {}"), "read model.pt, append metrics.csv 6", True),
        (epochs("write last.pt {}, write best.pt {}"), "read best.pt", True),
        (f"write last.pt 1, {epochs('append answers.txt {}')}", "read last.pt", True),
    ],
)
def test_file_that_was_saved_with_the_loaded_checkpoint_is_finished(first, stopped, retry, is_half):
    assert (HALF in verdict(do(after_stop(do(first, stopped)), f"{retry}, write report.txt 1"))) == is_half


@pytest.mark.parametrize("end", [after_error, after_stop])
@pytest.mark.parametrize(
    ("started", "retry"),
    [
        (f"write data/images.gz 1, write v1/{EVENTS}.1 a", f"read data/images.gz, write v2/{EVENTS}.2 {VALUES}"),
        ("write data.npy 1, append metrics.csv 1", "read data.npy, append metrics.csv 1 2"),
        ("append train.csv 1 2 3", "append train.csv 1 2 3 4"),
    ],
)
def test_training_that_starts_again_before_its_first_checkpoint_completes(first, end, started, retry):
    assert verdict(do(end(do(first, started)), f"{retry}, write last.pt 1")) == ""


def test_declared_checkpoint_need_only_be_read(tmp_path):
    first = do(Attempt(tmp_path, resume_with=["--resume", "out/last.pt"]), "write last.pt 1, write best.pt 1")
    assert verdict(do(after_error(first), "read last.pt")) == ""


@pytest.mark.parametrize(("failed", "stands"), [("write data.npy 1", False), (EPOCHS, True)])
def test_retry_by_hand_may_skip_a_file_that_was_written_once(first, failed, stands):
    assert (STANDS in verdict(after_error(do(first, failed), is_retried_by_hand=True))) == stands


@pytest.mark.parametrize(("retry", "stands"), [("append a.log 1", True), ("read last.pt, write last.pt 2", False)])
def test_later_attempt_inherits_only_the_failure_that_still_stands(first, retry, stands):
    second = do(after_error(do(first, "write last.pt 1, write best.pt 1")), retry)
    assert (STANDS in verdict(after_stop(second))) == stands


@pytest.mark.parametrize(
    ("stopped", "retry", "is_half"),
    [
        ("open rows.txt a", "read rows.txt, write report.txt 1", True),
        ("open rows", "", True),
        ("write part-1.txt a, open part-2.txt b", "write part-3.txt c", True),
        (EPOCHS, "read model.pt, write report.txt 1", True),
        ("append rows a, append rows b, append rows c, append rows d", "", True),
        ("open rows.txt a", "write rows.txt a b", False),
        ("open rows.txt a", "read rows.txt, reopen rows.txt", False),
        ("open rows.txt a, wait 70, close rows.txt, wait 30", "", False),
        ("open games-1700000000.txt a", "write games-1700000900.txt b", False),
        ("open train.log a, open job.lock", "", False),
        ("write data.npy 1", "read data.npy, write report.txt 1", False),
        (f"{EPOCHS}, wait 30", "read model.pt, write report.txt 1", False),
        (EPOCHS, "read model.pt", False),
        ("write model 1, write model 2", "copy model report", True),
        ("open data.h5 0, wait 2, write data.h5 1 2, close data.h5", "read data.h5, write report.txt 1", False),
        ("start train, write model 1, wait 30", "start test, copy model report", True),
        ("start train, write model 1, wait 30, exit train", "start test, copy model report", False),
        ("start train, write model 1, exit train, start test", "copy model report", False),
        ("start train, write data.npy 1", "start train, read data.npy, exit train, write model.pt 1", False),
        ("start train, write data.npy 1", "restart node, write model.pt 1", False),
        ("start train, write last.pt 1", "read last.pt, write report.txt 1", False),
        (EPOCHS.replace("model", "last"), "read last.pt, write report.txt 1", False),
    ],
)
def test_file_that_was_half_written_at_an_interruption_must_be_continued(first, stopped, retry, is_half):
    problem = verdict(do(after_stop(do(first, stopped)), retry))
    assert (HALF in problem, bool(problem)) == (is_half, is_half)


@pytest.mark.parametrize(
    ("lost", "is_half"),
    [("open rows.txt a, wait 70", True), (f"{EPOCHS}, {EPOCHS}", True), (f"{EPOCHS}, wait 30", False)],
)
def test_snapshot_of_a_running_attempt_shows_what_is_half_written(first, lost, is_half):
    assert (HALF in verdict(do(first, lost).next_attempt())) == is_half


def test_last_shard_of_a_data_set_may_be_shorter_than_the_others(first):
    shards = "write part-1.txt a b, write part-2.txt a b, write part-3.txt a b, write part-4.txt a"
    second = after_stop(do(first, f"start train, {shards}, wait 30"))
    assert verdict(do(second, "start train, read part-4.txt, write model.pt 1")) == ""


def test_item_that_is_cut_short_fails_a_later_attempt(first):
    first.write("part-1.txt", b"a\nb\n")  # with the same timestamp as the next
    second = do(after_error(do(first, "write part-2.txt a")), "write part-3.txt a b")
    assert STANDS in verdict(do(after_stop(second), "write part-4.txt a b"))


@pytest.mark.parametrize(
    ("rank_0", "rank_1", "stands"),
    [
        ("append train.log a", "write model.pt 1", True),
        ("write config.json {}", "write model.pt 1", True),
        ("write last.pt 1", "write rng_state_1.pth 1", False),
        ("write data-0.txt 1", "write data-1.txt 1", False),
    ],
)
def test_member_of_a_gang_must_continue_the_work_for_which_no_lower_rank_answers(
    first, monkeypatch, rank_0, rank_1, stands
):
    lower = do(Attempt(first.folder / "lower", store=first.store), rank_0).end().taken
    tree = first.store.tree(lower.snapshot.whole.root)
    monkeypatch.setattr(
        f"{Attempt.__module__}.contents_of", lambda own, _, store: contents_of({0: tree, 1: own[0]}, 1, store)
    )
    assert (STANDS in verdict(after_error(do(first, rank_1)))) == stands


@pytest.mark.parametrize(
    ("script", "is_found"), [("sh -c 'sleep 0.05; echo 1 > model; cat; true'", True), ("echo 1 > model; cat", False)]
)
def test_running_stage_of_a_script_is_found_if_it_can_have_written_the_file(tmp_path, script, is_found):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen(["sh", "-c", f"{script}; true"], cwd=tmp_path, **pipes) as shell:
        shell.stdin.write(b"started\n")
        shell.stdout.readline()
        running = JobWriters(lambda: [process for process, _ in process_tree.members({shell.pid: 0})]).stages()
        shell.stdin.close()
    model = (tmp_path / "model").stat()
    assert running
    assert bool(writers.writing_stage(model.st_size, model.st_mtime_ns, running)) == is_found


def test_program_that_handles_its_stop_has_finished_its_files(first):
    assert verdict(after_stop(do(first, "open part-1.txt a"), was_killed=False)) == ""


@pytest.mark.parametrize(
    ("stopped", "retry", "is_twice"),
    [
        ("append rows.txt a b c", "append rows.txt a b c d", True),
        ("append rows.txt a", "append rows.txt a b", True),
        ("append rows.csv name a b", "append rows.csv a b c", True),
        ("append rows.txt a b c", "read rows.txt, append rows.txt a b c d", True),
        ("write model.pt 1, append rows.txt a b c", "read model.pt, append rows.txt a b c d", True),
        ("append rows.txt 1:0.4 2:0.1 3:0.7", "append rows.txt 1:0.2 2:0.9 3:0.3 4:0.5", True),
        ("append rows.txt a b c", "restart node, append rows.txt a b c d", True),
        ("append rows.txt a b c", "read rows.txt, append rows.txt d e", False),
        ("append rows.txt a b c", "append rows.txt d e", False),  # it goes by the size of the file
        ("append rows.txt a b c", "write rows.txt a b c d e", False),
        ("append rows.txt a a a", "write rows.txt a a a a a a a", False),
        ("append rows.txt a b", "read rows.txt, append rows.txt a b", False),
        ("append rows.txt 1:1 1:2 1:3", "write rows.txt 1:1 1:2 1:3 2:1 2:2 2:3", False),
        ("append rows.txt a b c, write last.pt 1", "read last.pt, append rows.txt a b c, write last.pt 2", False),
        ("append train.log a b c", "append train.log a b c d", False),
        ("append count x", "append count x", False),
    ],
)
def test_program_that_starts_over_must_not_add_to_its_rows(first, stopped, retry, is_twice):
    problem = verdict(do(after_stop(do(first, stopped)), retry))
    assert (TWICE in problem, bool(problem)) == (is_twice, is_twice)


def test_rows_that_are_there_twice_fail_a_later_attempt(first):
    second = do(after_stop(do(first, "append rows.txt a b c")), "append rows.txt a b c d")
    assert TWICE in verdict(after_stop(second))


@pytest.mark.parametrize(
    ("end", "is_back"),
    [({}, False), ({"was_killed": True}, True), ({"was_asked": True, "was_killed": True}, False)],
    ids=["error", "killed", "stopped"],
)
def test_file_that_the_program_deletes_as_it_ends_stays_deleted(first, end, is_back):
    do(first, "write model.pt 1, wait 30, write model.pt 2")
    first.watcher.before_stop() if "was_asked" in end else None
    first.delete("model.pt")
    first.end(FAILED, graceful_from=first.now if "was_asked" in end else math.inf, **end)
    assert ("model.pt" in read(first.next_attempt().out)) == is_back


# -- files that a snapshot could not capture ---------------------------------------------------------------------------

INEXACT = "continued with a copy of 'out/buffer.bin' that may be incomplete"


def after_flawed_snapshot(attempt, name="buffer.bin"):
    do(attempt, f"write {name} {VALUES}, write last.pt 1")
    capture = attempt.watcher.capture
    with capture.of(attempt.places.list()) as files:
        capture.link(files)
        files.flaws[b"declared/out/" + name.encode()] = "kept changing"
        capture.keep(files, [tree := files.whole()])
    return attempt.next_attempt(SimpleNamespace(snapshot=SimpleNamespace(whole=tree)))


@pytest.mark.parametrize(
    ("retry", "fails"),
    [
        ("read last.pt, read buffer.bin, write last.pt 2, write buffer.bin 2", True),
        ("read last.pt, read buffer.bin, write last.pt 2, delete buffer.bin", True),
        ("read last.pt, write last.pt 2", True),
        ("read last.pt, write last.pt 2, append buffer.bin 2", True),
        ("read last.pt, write last.pt 2, write buffer.bin 2", False),
        ("read last.pt, write last.pt 2, write new.bin 2, move new.bin buffer.bin", False),
        ("read last.pt, write last.pt 2, delete buffer.bin", False),
    ],
)
def test_inexact_file_fails_the_job_unless_it_is_replaced_unread(first, retry, fails):
    assert (INEXACT in verdict(do(after_flawed_snapshot(first), retry))) is fails


def test_inexact_file_that_is_changed_through_a_memory_map_is_not_replaced(first):
    second = do(after_flawed_snapshot(first), "read last.pt, write last.pt 2")
    with (second.out / "buffer.bin").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[0] += 1
    assert INEXACT in verdict(second)


def test_inexact_log_does_not_fail_the_job(first):
    assert not verdict(do(after_flawed_snapshot(first, "train.log"), "read train.log, read last.pt, write last.pt 2"))


@pytest.mark.parametrize("then", ["write buffer.bin 2", "delete buffer.bin"])
def test_read_of_an_inexact_file_is_remembered_by_later_attempts(first, then):
    second = do(after_flawed_snapshot(first), f"read buffer.bin, {then}, write last.pt 2")
    third = do(after_stop(second), "read last.pt, write buffer.bin 3, write last.pt 3")
    assert INEXACT in verdict(third)


def test_read_of_an_inexact_file_is_remembered_across_a_restart_of_the_node(first):
    second = do(after_flawed_snapshot(first), "read buffer.bin, write buffer.bin 2, write last.pt 2, wait 60")
    assert INEXACT in verdict(do(second, "restart node, write last.pt 3"))


@pytest.mark.parametrize(("retry", "fails"), [("read buffer.bin, write last.pt 2", True), ("write last.pt 2", False)])
def test_member_of_a_gang_fails_only_if_it_reads_an_inexact_file(first, retry, fails, monkeypatch):
    second = do(after_flawed_snapshot(first), retry)
    monkeypatch.setattr(rules, "Attempt", partial(with_two_nodes, rules.Attempt))
    assert (INEXACT in verdict(second)) is fails


def with_two_nodes(attempt_class, *fields):
    return replace(attempt_class(*fields), nodes=2)


def test_uploaded_version_of_a_file_that_did_not_fit_is_inexact(first):
    second = after_flawed_snapshot(first)
    del second.contents.entries[b"declared/out/buffer.bin"]
    second.watcher.earlier_work.close()
    second.watch()
    second.watcher.start_from(second.contents)
    assert INEXACT in verdict(do(second, "read buffer.bin, write buffer.bin 2, write last.pt 2"))
