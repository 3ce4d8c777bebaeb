"""Which arguments of `resume_with` a restored snapshot gives."""

from __future__ import annotations

import shlex

import pytest

from coordination.jobs.values.resume_arguments import appended
from p2p.snapshots.restored import Contents
from p2p.transfer.tree import Entry
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.snapshots import resume_with
from p2p.worker.snapshots.resume_with import RestoredSaves, choose

FILES = {
    b"declared/out/last.pt": 5,
    b"declared/out/my run/epoch=3.ckpt": 5,
    b"declared/out/checkpoint-900/model.pt": 7,
    b"declared/out/checkpoint-1000/model.pt": 7,
    b"declared/out/checkpoint-1000/config.json": 1,
    b"declared/out/checkpoint-1100.tmp/model.pt": 9,
    b"declared/out/checkpoint-1200/model.pt.tmp": 9,
    b"declared/out/step-9.pt": 3,
    b"declared/out/step-2.pt": 4,
    b"declared/out/latest": 8,
    b"declared/out/dangling": 8,
    b"checkpoints/state-1.pt": 2,
}
LINKS = {b"declared/out/latest": b"checkpoint-900", b"declared/out/dangling": b"checkpoint-1"}


def chosen(text, files=FILES, outputs=("out",), cwd=None):
    return choose(shlex.split(text), outputs, cwd, RestoredSaves(files, LINKS))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("--resume out/last.pt", None),
        ("--resume=./out/last.pt --config configs/resume.yaml", None),
        ("resume=True model=out/last.pt lr=0.1", None),
        ("--resume out/latest/model.pt", None),
        ("--resume out", None),
        ("--resume latest", None),
        ("--from out/checkpoint-*/", "--from out/checkpoint-1000/"),
        ("--from=./out/step-*.pt", "--from=./out/step-2.pt"),
        ("--from ${P2P_CHECKPOINT_DIR}/state-*.pt", "--from ${P2P_CHECKPOINT_DIR}/state-1.pt"),
        ("--from $PWD/**/*.ckpt", "--from '$PWD/out/my run/epoch=3.ckpt'"),
        ("+ckpt_path=out/*/*.ckpt", "\"+ckpt_path='out/my run/epoch=3.ckpt'\""),
        ("'ckpt_path=\"out/my run/*\"'", "'ckpt_path=\"out/my run/epoch=3.ckpt\"'"),
    ],
)
def test_arguments_are_added_with_the_newest_match(text, expected):
    assert chosen(text) == (shlex.split(expected or text), "")


@pytest.mark.parametrize("path", ["out/best.pt", "out/dangling", "out/checkpoint-12*", "$P2P_OUTPUT_DIR/last.pt"])
def test_missing_path_adds_nothing_and_is_named(path):
    arguments, lacks = chosen(f"--model out/last.pt --resume {path}")
    assert arguments == []
    assert lacks.startswith(f"no {path!r}, only 'out/")


@pytest.mark.parametrize("name", ["ckpt.tmp", "step-2-partial", "tmp-step-2"])
def test_temporary_name_is_chosen_only_if_there_is_no_other(name):
    files = {f"declared/out/{name}/model.pt".encode(): 2}
    assert chosen("out/*", files).arguments == [f"out/{name}"]
    assert chosen("out/*", files | {b"declared/out/step-1/model.pt": 1}).arguments == ["out/step-1"]


@pytest.mark.parametrize(
    ("pattern", "older", "newer", "is_newer"),
    [
        ("*/model.pt", "step-1/model.pt", "tmp-step-2/model.pt", False),
        ("*/model.pt", "1/model.pt", "2.orbax-checkpoint-tmp-1/model.pt", False),
        ("*/model.pt", "resnet/model.pt", "tmp_resnet/model.pt", True),
        ("*/model.pt", "ckpt/model.pt", "ckpt_tmp/model.pt", False),
        ("*.h5", "last.h5", "tmpab_cdefg.h5", False),
        ("*.pt", "best.pt", "tmp_last.pt", True),
    ],
)
def test_only_a_likely_draft_is_skipped(pattern, older, newer, is_newer):
    files = {f"declared/out/{older}".encode(): 1, f"declared/out/{newer}".encode(): 2}
    assert chosen(f"out/{pattern}", files).arguments == [f"out/{newer if is_newer else older}"]


@pytest.mark.parametrize("name", ["config_state.json", "token_counts.json", "wandb/a/state.json", "checkpoint.yaml"])
def test_option_without_a_path_is_added_for_any_other_file(name):
    assert chosen("--resume", {b"declared/out/" + name.encode(): 1}).arguments == ["--resume"]


def test_option_without_a_path_needs_more_than_logs_and_configuration():
    early = {b"declared/out/train.log": 2, b"declared/out/args.yaml": 1}
    assert chosen("--resume", early) == ([], "no checkpoint, only 'out/train.log', 'out/args.yaml'")
    assert chosen("--resume", {}) == ([], "")


def test_paths_in_a_whole_directory_and_absolute_ones_are_recognized():
    assert chosen("--resume auto --from out/step-*", outputs=["."]).arguments[1::2] == ["auto", "out/step-2.pt"]
    assert chosen("--from gone.pt", outputs=["."]).arguments == []
    assert chosen("--from /data/out/step-*", cwd="/data").arguments == ["--from", "/data/out/step-2.pt"]


def test_variables_are_filled_in_and_a_shell_keeps_its_first_argument():
    command = ["bash", "-o", "pipefail", "-lc", 'train "$@"']
    assert appended(command, ["a=$PWD/x"], {"PWD": "/w"}) == [*command, "sh", "a=/w/x"]
    assert appended([*command, "name"], ["a"], {}) == [*command, "name", "a"]


def test_members_of_a_gang_agree_although_their_times_differ():
    saves = [[(b"declared/out/a", 1), (b"declared/out/b", 2)], [(b"declared/out/a", 3), (b"declared/out/b", 2)]]
    merged = [Contents(), Contents()]
    for contents, order in zip(merged, (saves, saves[::-1]), strict=True):
        for path, time in (*order[0], *order[1]):
            contents.add(Entry(path, 0o100644, 1, b"x"), time)
    assert merged[0].newest == merged[1].newest


def test_file_that_is_older_than_the_job_does_not_count_in_a_directory_of_the_host(tmp_path):
    description = {"cwd": str(tmp_path), "output_paths": ["out"], "resume_with": ["out/*"]}
    job = LocalJob(id="000000010" + "a" * 12, attempt=2, spec=ClaimedSpec(description), directory=str(tmp_path / "job"))
    assert resume_with.choose_arguments(job, Contents(newest={b"declared/out/trial.pt": 31_000_000}), {}) == ([], [])
    chosen = resume_with.choose_arguments(job, Contents(newest={b"declared/out/own.pt": 33_000_000}), {})
    assert chosen == (["out/own.pt"], [])
