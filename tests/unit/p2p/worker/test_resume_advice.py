"""The suggested ``--resume-with`` selects the newest checkpoint of another run of the same program."""

from __future__ import annotations

import os
import random
import shlex
import socket
import string
import time
import uuid
from pathlib import PurePosixPath

import pytest

from coordination.jobs.values import resume_arguments
from coordination.queue.commands import ResumeCheck
from coordination.reads import resume_warnings
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.snapshots.resume_check.advice import suggest
from p2p.worker.snapshots.resume_with import RestoredSaves, choose
from tests.support import advice

# What a job writes to, as its outputs, the start of a path in a listing, and that of an argument.
PLACES = [
    (["out"], "declared/out/", "out/"),
    (["."], "declared/", ""),
    (["/data/out"], "declared/data/out/", "/data/out/"),
    ([], "checkpoints/", "$P2P_CHECKPOINT_DIR/"),
    ([], "outputs/", "$P2P_OUTPUT_DIR/"),
]
FOLDERS = [
    *("", "{date}/{clock}/", "{date}T{clock}/", "runs/{unix}/", "{random}/checkpoints/", "{hash}/", "{uuid}/"),
    *("{wandb}/", "{nickname}/", "logs/version_{count}/checkpoints/", "train{suffix}/weights/", "{host}/", "{pid}/"),
    *("{month}_{clock}_{host}/", "{job}/attempt-{attempt}/", "lr={lr}/{network}/", "seed{index}/", "model_{unix}/"),
    *(
        "my run/",
        "it's/",
        'a "b"/',
        "[{lr}]/",
        "a*b/",
        "a=b/",
        "-x/",
        "$HOME/",
        "{{a}}/",
        "実験/",
        "\udcff/",
        ".cache2/",
    ),
]
# The checkpoint, the files inside it if it is a directory, and the files that are written after it.
SAVES = [
    ("last.pt", "", "best.pt train.log"),
    ("last.pth.tar", "", "model_best.pth.tar summary.csv"),
    ("epoch={epoch}-val_loss={loss}.ckpt", "", "best-epoch={epoch}-val_loss={loss}.ckpt"),
    ("model_{epoch}.pt", "", "model_best.pt optimizer_{epoch}.pt"),
    ("model_{epoch}.pt", "", "model_{epoch}_best.pt model_{epoch}_ema.pt"),
    ("{epoch}.pt", "", "best.pt"),
    ("ep{epoch}.h5", "", "best.h5"),
    ("resnet50.pt", "", "best.pt"),
    ("ckpt_{unix}_{hash}.pt", "", "best.pt"),
    ("ckpt_{host}_{pid}.pt", "", "best.pt"),
    ("{wandb}_last.pt", "", "{wandb}_best.pt"),
    ("{network}_lr{lr}_last.pt", "", "{network}_lr{lr}_best.pt"),
    ("state [{epoch}] it's.pt", "", "best.pt"),
    ("модель_{epoch}.pt", "", "best.pt"),
    ("checkpoint-{epoch}", "model.safetensors optimizer.pt", "checkpoint-best/model.safetensors"),
    ("step_{epoch}", "shards/0.distcp shards/1.distcp", "train.log"),
    ("last", "model.safetensors optimizer.bin", "best/model.safetensors"),
    ("last/model.pt", "", "best/model.pt"),
]


def pasted(spec, restored, saved=""):
    """The words that a job gets from the warning. `restored` are paths of a listing, oldest first."""
    files = [os.fsencode(path) for path in reversed(restored)]
    present = {os.fsencode(above) for path in restored for above in PurePosixPath(path).parents[:-2]} | set(files)
    checkpoints = [path for path in files if not path.endswith((b".log", b".csv", b".json"))]
    checkpoint = suggest(ClaimedSpec(spec), checkpoints, present, os.fsencode(saved))[: resume_warnings.MOST_CHARS]
    warning = resume_warnings.text([ResumeCheck("a", 2, False, "'x'", "", 1, checkpoint)])
    _, text = shlex.split(advice.resume_with(warning))
    words = resume_arguments.split(text)
    assert resume_arguments.check_paths(words, spec["output_paths"], None) == []
    return words


def values_of_a_run(rng, number):
    """`number` gives each run other words. Everything else may be equal by chance."""
    at = time.gmtime(unix := rng.randrange(1_700_000_000, 1_900_000_000))
    adjective, noun = [("calm", "otter"), ("bold", "river"), ("misty", "frog")][number]
    return {
        "date": time.strftime("%Y-%m-%d", at),
        "clock": time.strftime("%H:%M:%S", at),
        "month": time.strftime("%b%d", at),
        "unix": unix,
        "random": "".join(rng.choices(string.ascii_lowercase + string.digits, k=8)),
        "hash": f"{rng.getrandbits(28):07x}",
        "uuid": uuid.UUID(int=rng.getrandbits(128)),
        "wandb": f"{adjective}-{noun}-{rng.randrange(200)}",
        "nickname": f"{adjective}_{noun}",
        "count": rng.randrange(12),
        "suffix": ["", "2", rng.choice(["", "-3"])][number],
        "pid": rng.randrange(1, 99_999),
        "attempt": rng.randrange(1, 4),
    }


def values_of_a_job(rng, number):
    return {
        "host": [rng.choice(["atlas", "gpu-node-3"]), rng.choice(["zeus", "ip-10-0-0-7"])][number],
        "job": f"{rng.getrandbits(64):016X}",
        "lr": rng.choice(["0.1", "1e-05", "3"]),
        "network": ["bert", "gpt"][number],
        "index": rng.randrange(20),
    }


def files_of(rng, folder, save, values, epochs):
    """The files that a run writes, in order, and its last checkpoint."""
    checkpoint, parts, later = save
    files = []
    for epoch in epochs:
        filled = values | {"epoch": epoch, "loss": f"{rng.uniform(-1, 3):.2f}"}
        last = (folder + checkpoint).format_map(filled)
        files += [f"{last}/{part}" for part in parts.split()] or [last]
        files += [(folder + name).format_map(filled) for name in later.split()]
    return files, last


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(n, marks=pytest.mark.campaign("properties")) for n in range(2, 60))]
)
def test_suggestion_selects_the_newest_checkpoint_of_another_run(seed, monkeypatch):
    rng = random.Random(seed)
    for _ in range(300):
        (outputs, listed, top), folder, save = map(rng.choice, (PLACES, FOLDERS, SAVES))
        job, spec = values_of_a_job(rng, 0), {"output_paths": outputs, "command": ["python", "train.py"]}
        if "{network}" in folder + save[0]:
            spec |= {"array": {"index": job["index"]}, "params": {"lr": job["lr"], "network": job["network"]}}
        monkeypatch.setattr(socket, "gethostname", lambda job=job: job["host"])
        restored, _ = files_of(rng, listed + folder, save, job | values_of_a_run(rng, 0), [1, 2, 3])
        again, _ = files_of(rng, listed + folder, save, job | values_of_a_run(rng, 1), [1])
        words = pasted(spec, list(dict.fromkeys(restored[::-1]))[::-1], rng.choice(again))

        files, last = files_of(rng, folder, save, values_of_a_job(rng, 1) | values_of_a_run(rng, 2), [9, 10])
        saved = RestoredSaves({os.fsencode(listed + path): at for at, path in enumerate(files)}, {})
        chosen = [word.removeprefix("./") for word in choose(words, outputs, None, saved).arguments]
        assert chosen == ["--resume", top + last], (words, restored)


@pytest.mark.parametrize(
    ("command", "files", "expected"),
    [
        ("train.py", "last.pth.tar checkpoint-3.pth.tar model_best.pth.tar", "--resume out/last.pth.tar"),
        ("train.py", "2026-01-05/10-00-00/epoch=2-step=30.ckpt", "--resume out/*/*/epoch=*-step=*.ckpt"),
        ("train.py", "10-00-00/state", "--resume out/*/state"),
        ("train.py", "model.h5", "--resume out/model.h5"),
        ("train.py", "last-v1.ckpt", "--resume out/last*.ckpt"),
        ("train.py", "500/default/d/0f3a 500/_METADATA", "--resume out/*"),
        ("train.py", "calm-otter-7/model.pt best/model.pt", "--resume out/*[0-9]/model.pt"),
        ("train.py", "student/last.pt ema/last.pt", "--resume out/student/last.pt"),
        ("train.py", "checkpoints/" * 30 + "last.pt", "--resume **/last.pt"),
        ("train.py --out=out/resnet50", "resnet50/last.pt", "--resume out/resnet50/last.pt"),
        ("train.py --out=out/1767225600", "1767225600/last.pt", "--resume out/*/last.pt"),
        ("train.py fit", "last.ckpt best-0.25.ckpt", "--ckpt_path out/last.ckpt"),
        ("train.py", "lightning_logs/version_0/a.ckpt", "--ckpt_path out/lightning_logs/*/a.ckpt"),
        (
            "trl sft",
            "checkpoint-50/model.safetensors checkpoint-50/trainer_state.json",
            "--resume_from_checkpoint out/checkpoint-*",
        ),
        ("yolo classify train", "classify/train/weights/last.pt", "resume=out/classify/train/weights/last.pt"),
        (
            "python -m rl_zoo3.train --algo ppo",
            "ppo/Env-v0_1/rl_model_100_steps.zip ppo/Env-v0_1/rl_model_replay_buffer_100_steps.pkl",
            "--trained-agent out/ppo/*/rl_model_*_steps.zip",
        ),
    ],
)
def test_suggestion_has_the_option_of_the_trainer_and_keeps_the_names_that_stay(command, files, expected):
    restored = [f"declared/out/{path}" for path in files.split()]
    assert pasted({"command": command.split(), "output_paths": ["out"]}, restored) == expected.split()
