"""`rerun`, `job --spec`, `diff` and `fetch --code` on a real node."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from coordination.jobs.job import JobSpec
from coordination.jobs.requirements import Requires
from p2p import Client
from p2p.transfer.sending import git_state
from tests.support import forked_shell
from tests.support.cli import DONE, REFUSED, USAGE, Said
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, node_offering
from tests.support.patience import HUNG
from tests.support.sources.documents import run
from tests.unit.p2p.transfer.sending.test_git_state import commit, git

NOWHERE = {"labels": {"zone": "none"}}  # no node runs such a job
NOT_REPEATED = {"user", "not_before", "rerun_of"}
TRAIN = 'echo "$1 $(cat data) $P2P_GIT_COMMIT $P2P_GIT_BRANCH $P2P_GIT_DIRTY $A$B"\n'


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with node_offering(tmp_path_factory.mktemp("rerun"), {"cpus": 8, "memory_mb": 8_000, "gpus": []}) as started:
        yield started


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(git_state, "STATUS_SECONDS", HUNG)  # or a busy machine would leave out `dirty`
    git(tmp_path, "init", "--initial-branch=main", "project")
    commit(tmp_path / "project", {"train.sh": TRAIN, "weights": "\0a", "large": "a\n" * 200_000, "same": "same\n"})
    return tmp_path / "project"


def done(node: NodeProcess, *words: object, **options: Any) -> Said:
    said = p2pctl(*words, via=node, **options)
    assert said.code == DONE, said.err
    return said


def put(node: NodeProcess, folder: Path, name: str, text: str) -> None:
    (folder / "input").write_text(text)
    done(node, "files", "put", folder / "input", name)


def spec_of(node: NodeProcess, id: str) -> dict[str, Any]:
    return node.request("GET", f"/jobs/{id}/spec?unmasked=1")[1]["spec"]


def examples(node: NodeProcess, project: Path) -> list[dict[str, Any]]:
    """Jobs in normal form that together set every field to something other than its default."""
    put(node, project.parent, "example", "1")
    done(node, "jobs", "secrets", "set", "--shared", "HF", stdin="a secret value")
    before = done(node, "submit", "--working-dir=.", "--label=zone=none", "--array=1-2", "true", cwd=project).id
    requires = {
        **NOWHERE, "gpus": 1, "gpu_memory_mb": 5, "gpu_model": "A100", "gpu_share": 0.5, "cpus": 2.0, "memory_mb": 6,
        "min_compute_capability": "8.0", "disk_mb": 7, "node": "here", "not_labels": {"a": "b"}, "not_nodes": ["there"],
        "anti_affinity": "tag", "routes": "require",
    }  # fmt: skip
    assert requires.keys() == Requires.model_fields.keys()
    single = {
        "command": ["echo", "{lr}", "", "1e3", "no", "~", 'a: "b"\n\t\x85\u202e😀 #'], "requires": requires,
        "params": {"lr": "1e-3", "n": 1, "x": 0.5, "on": True}, "priority": 0, "group": "g", "timeout_seconds": 1.5,
        "max_attempts": 7, "retry_backoff_seconds": 0.0, "depends_on": [f"{before}:ended"], "unique_key": "k",
        "trusted_only": True,
        "confine": True,
        "nodes": 2, "env": {"A": "010"}, "secrets": {"HF": "HF"}, "cwd": "sub", "grace_seconds": 1.0,
        "lost_after_seconds": 99.0, "fence": "strict", "signal": "group", "cuda_devices": "index", "setup": "true",
        "working_dir": spec_of(node, before)["working_dir"], "links": {"mnt": "/mnt"}, "not_sent": {"rule": ["x"]},
        "git": {"commit": "1" * 40, "dirty": True}, "inputs": {"data": "example@1"}, "outputs": ["out-{lr}"],
        "stdin": "", "preemptible": False, "no_retry_exit_codes": [2, "64-78"], "name": "every field",
        "metrics": {"val": r"val\s([0-9.]+)"}, "notify": ["end", "ann@example.org"],
        "restart_crashes": True, "long_logs": True, "piped_logs": True, "on_hang": "restart", "restore": "own",
        "project": spec_of(node, before)["working_dir"],
        "environment": "requirements.txt", "setup_depends": ["*.txt"], "resume_with": ["--from", "out-{lr}/a b*"],
    }  # fmt: skip
    base = {"command": ["echo", "{lr}", "{array_index}"], "requires": NOWHERE}
    grid = {"grid": {"lr": "loguniform(1e-5,1e-2)"}, "samples": 3, "seed": 0, "at_once": 2, "stop_early": "val"}
    step = {**base, "from": {"model": {"job": before, "best": "val"}}, "publish": "models/best", "cache": True}
    script = done(node, "sbatch", "--export=A=1", "-C", "absent", "-D/", "--wrap=echo {array_index}", "--json").json
    return [
        single,
        step,
        {**base, "inputs": {"in": "example@last5"}, "publish": "net", "publish_if": {"loss": {"max": 0.3}}},
        {**base, "follow": {"in": "example@last5"}},
        {**base, "array": "1-9:2%2", "folder": False},
        {**base, **grid, "image": "a:1"},
        {"requires": NOWHERE, "image": "a:1", "image_mode": "docker", "cwd": "/app", "outputs": ["/out"]},
        {**base, "service": True, "name": "web", "port": 8000, "ready_path": "/health", "share": ["members"]},
        {**base, "interactive": True, "idle_seconds": 0.0, "preemptible": True},
        spec_of(node, script["id"]),
    ]


def test_every_field_survives_rerun_and_a_spec_file(node: NodeProcess, project: Path, tmp_path: Path) -> None:
    """If this fails for a new field, add the field to `examples`. Unless it is stored as it was submitted,
    `coordination.reads.specs` must then restore it."""
    bodies = examples(node, project)
    fields = {field.alias or name for name, field in JobSpec.model_fields.items()}
    # See `test_specs`, `test_components` for a field that needs a batch, and `test_credentials` for a private one.
    elsewhere = {"kind", "component", "env_files"}
    assert fields - {name for body in bodies for name in body} == NOT_REPEATED | elsewhere
    for body in bodies:
        first = node.submit(**body)
        if spec_of(node, first).get("on_hang") == "resume":  # the only default that a spec shows
            body.setdefault("on_hang", "resume")
        assert spec_of(node, first) == body
        done(node, "cancel", first)  # frees the unique key
        repeated = {name: value for name, value in body.items() if name != "cache"}  # a rerun always runs
        second = done(node, "rerun", first).id
        assert spec_of(node, second) == {**repeated, "rerun_of": first}
        done(node, "cancel", second)
        (tmp_path / "job.yaml").write_text(done(node, "job", "--spec", first).out)
        assert spec_of(node, done(node, "submit", "--file", tmp_path / "job.yaml").id) == body


def test_rerun_has_the_old_code_and_inputs_and_diff_shows_the_new(node: NodeProcess, project: Path) -> None:
    put(node, project.parent, "data", "old")
    options = ("--working-dir=.", "--input=data", "--param=lr=1", "--env=A=a", "--env=MY_KEY=private-1")
    first = done(node, "submit", *options, "--", "sh", "train.sh", "{lr}", cwd=project).id
    head = git(project, "rev-parse", "HEAD")
    put(node, project.parent, "data", "new")
    for name, text in {"train.sh": "echo new", "weights": "\0bb", "large": "b\n" * 200_000, "ö ?.txt": "x\n"}.items():
        (project / name).write_text(text)
    assert done(node, "rerun", first, "--param=lr=2", "--env=B=b", "--wait").out == f"2 old {head} main 0 ab\n"

    second = done(node, "rerun", first, *options[:2], "--env=MY_KEY=private-2", cwd=project).id
    shown = done(node, "job", second).out
    assert f"{head[:12]} on main, with uncommitted changes" in shown and f"rerun of:    {first}" in shown
    assert done(node, "jobs", "diff", first, second).out.splitlines() == [
        "env.MY_KEY: *** -> *** (differs)",
        "git.dirty: false -> true",
        "inputs.data: data@1 -> data@2",
        "changed: large (too large to compare, 400 kB -> 400 kB)",
        "changed: weights (binary, 2 B -> 3 B)",
        "added: ö ?.txt (2 B)",
        *("--- a/train.sh", "+++ b/train.sh", "@@ -1 +1 @@", f"-{TRAIN[:-1]}", "+echo new"),
        "\\ No newline at end of file",
    ]
    assert "removed: ö ?.txt (2 B)" in done(node, "jobs", "diff", second, first).out
    printed = done(node, "job", "--spec", first)
    assert "private-1" not in printed.out and "***" not in printed.out and "MY_KEY is left out" in printed.err

    node.wait_for(first, "completed")
    done(node, "fetch", "--code", first, project.parent / "code")
    assert (project.parent / "code/train.sh").read_text() == TRAIN
    done(node, "files", "drop", "data")
    put(node, project.parent, "data", "another first version")
    p2pctl("rerun", first, via=node).refused(REFUSED, "its input data@1 was deleted")
    done(node, "rerun", first, "--input=data")


def test_deleted_code_is_reported(node: NodeProcess, project: Path) -> None:
    (project / "unique").write_text(str(project))
    id = done(node, "submit", "--working-dir=.", "true", cwd=project).id
    node.wait_for(id, "completed")
    done(node, "jobs", "rm", "--inputs", id)
    for words in (["rerun", id], ["fetch", "--code", id]):
        p2pctl(*words, via=node, cwd=project).refused(REFUSED, "its code was deleted on")


def test_members_are_rerun_with_their_values_from_the_nodes_disk(node: NodeProcess, project: Path) -> None:
    words = ("--grid=lr=1,2", "--grid=bs=3,4", "--", "echo", "{lr}", "{bs}", "{array_index}")
    grid = done(node, "submit", *words, cwd=project).id
    head = commit(project, {})
    said = done(node, "rerun", f"{grid}.3", "--param=bs=9", "--wait")
    assert said.out == "2 9 3\n"
    assert "so the code may differ" in said.err and f"now {head[:12]}" in said.err
    assert done(node, "rerun", grid, "--param=lr=5", "--json").json["count"] == 2
    assert "params.bs: 3 -> 4" in done(node, "jobs", "diff", f"{grid}.1", f"{grid}.2").out
    p2pctl("fetch", "--code", grid, via=node).refused(REFUSED, "without --working-dir")
    p2pctl("rerun", f"{grid}.5", via=node).refused(REFUSED, "there is no job")

    script = "--wrap=echo $A $SLURM_ARRAY_TASK_ID $SLURM_MEM_PER_NODE $P2P_GIT_COMMIT"
    array = done(node, "sbatch", "--export=A=1", "--array=4-5", "-o/dev/null", script, "--json", cwd=project).json["id"]
    assert done(node, "rerun", f"{array}.5", "--env=A=2", "--memory=300", "--wait").out == f"2 5 300 {head}\n"


def test_wait_points_to_why_for_an_array_with_failed_members(node: NodeProcess) -> None:
    array = node.submit(command=["test", "{n}", "=", "1"], grid={"n": [1, 2]}, max_attempts=1)
    said = p2pctl("wait", array, via=node)
    assert said.out == f"{array} failed: 1 completed, 1 failed\n" and f"p2pctl why {array}" in said.err
    assert "why" not in done(node, "wait", f"{array}.1").err


def test_sources_are_received_again_unless_their_outputs_were_deleted(node: NodeProcess) -> None:
    write = 'echo $0 > "$P2P_OUTPUT_DIR/n"; echo "{\\"val\\": $0}" > "$P2P_JOB_DIR/result.json"'
    array = node.submit(command=["sh", "-c", write, "{array_index}"], array="1-2")
    step = done(node, "submit", f"--from={array}:in", "--best=val", "cat", "in/n").id
    assert done(node, "rerun", step, "--wait").out == "1\n"
    assert done(node, "rerun", step, "--best=val:max", "--wait").out == "2\n"
    node.wait_for(step, "completed")
    done(node, "jobs", "rm", f"{array}.1")
    p2pctl("rerun", step, via=node).refused(REFUSED, f"the outputs of {array}.1 were deleted on", "--from JOB:in")


def test_function_call_with_stored_arguments_is_rerun(node: NodeProcess, project: Path) -> None:
    job = Client(node.url, working_dir=project).submit(len, os.urandom(400_000), labels=NOWHERE["labels"])
    again = done(node, "rerun", job.id).id
    first, second = (node.request("GET", f"/jobs/{id}/spec")[1] for id in (job.id, again))
    assert first["input_roots"] and first["input_roots"] == second["input_roots"]
    assert first["spec"]["git"] == second["spec"]["git"] and "calls/" not in json.dumps(
        node.request("GET", "/files")[1]
    )


def test_changed_rerun_in_a_checkout_differs_only_by_its_changes(node: NodeProcess, project: Path) -> None:
    commit(project, {"train.py": ""})
    script = """
        first=$(p2pctl submit --working-dir . --param lr=1e-3 -- python train.py --lr {lr})
        second=$(p2pctl rerun "$first" --param lr=1e-4 --memory 2G)
        p2pctl jobs diff "$first" "$second"
        p2pctl fetch --code "$first" ../first-code
    """
    output = run(script, project, P2P_URL=node.url, PATH=forked_shell.search_path())
    assert "params.lr: 1e-3 -> 1e-4\nrequires.memory_mb: (not set) -> 2048\n" in output
    assert (project.parent / "first-code/train.py").exists()


def test_mistakes_submit_nothing(node: NodeProcess) -> None:
    id = node.submit(command=["echo", "{lr}"], params={"lr": 1}, requires=NOWHERE, unique_key="busy")
    p2pctl("rerun", id, via=node).refused(REFUSED, "has the same unique key")
    p2pctl("rerun", id, id, via=node).refused(USAGE, "takes one id")
    p2pctl("rerun", id, "--param=rl=2", via=node).refused(USAGE, "has no {rl}")
    p2pctl("rerun", id, "--priority=101", via=node).refused(REFUSED, "--priority")
    for change in (["--gpus", "2"], ["--", "echo"]):
        p2pctl("retry", id, *change, via=node).refused(USAGE, "p2pctl rerun")
