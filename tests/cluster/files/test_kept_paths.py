"""A user's job without declared outputs keeps all that it writes, and completes only if its result is whole."""

import os
import signal
from pathlib import Path

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import wait_until


@pytest.fixture
def project(tmp_path):
    (folder := tmp_path / "project").mkdir()
    (folder / "given.txt").write_text("given\n")
    return folder


class Jobs:
    def __init__(self, node, project):
        self.node, self.project, self.gate = node, project, project.with_name("gate")
        self.waits = f"until [ -e {self.gate} ]; do sleep 0.05; done"

    def submit(self, script, *flags):
        words = ["--working-dir", self.project, "--cpus", 0.1, *flags, "--", "sh", "-ec", script]
        return p2pctl("submit", *words, via=self.node).id

    def finished(self, script, *flags):
        return self.node.wait_for(self.submit(script, *flags), "completed", "failed")

    def interrupted(self, script, *flags):
        """The first attempt is released once it has printed "saved". `waits` holds it until then."""
        job = self.submit(script, *flags)
        wait_until(lambda: "saved" in p2pctl("logs", job, via=self.node).out)
        wait_until(lambda: self.node.job(job)["snapshot"])  # a stop right after a write would put that save in doubt
        assert p2pctl("jobs", "release", job, via=self.node).code == 0
        wait_until(lambda: self.node.job(job)["attempt"] > 1)
        self.gate.touch()
        return self.node.wait_for(job, "completed", "failed")

    def downloaded(self, *words):
        folder = self.project.with_name(os.urandom(4).hex())
        p2pctl(*words, folder, via=self.node)
        files = (path for path in folder.rglob("*") if not path.is_dir())
        return {str(path.relative_to(folder)): path.read_text().strip() for path in files}

    def fetched(self, record, *flags):
        return self.downloaded("fetch", *flags, record["id"])


@pytest.fixture
def jobs(running_node, project):
    return Jobs(running_node, project)


def test_interrupted_job_resumes_and_its_outputs_are_only_what_it_wrote(jobs, project):
    (project / "todo").write_text("item\n")
    script = f"""if [ -e epoch ]; then test ! -e todo; echo 6 > model
        else mv todo done; echo 5 > epoch; echo saved; {jobs.waits}; fi"""
    record = jobs.interrupted(script)
    assert (record["state"], record["attempt"]) == ("completed", 2)
    assert jobs.fetched(record) == {"done": "item", "epoch": "5", "model": "6"}


def test_job_that_needs_a_new_folder_is_tried_afresh_and_keeps_its_snapshot(jobs):
    script = f'echo start >> run.log; mkdir out; echo "$P2P_ATTEMPT" > out/model; echo saved; {jobs.waits}'
    record = jobs.interrupted(script, "--max-attempts", 1)
    assert (record["state"], jobs.fetched(record)) == ("completed", {"out/model": "3", "run.log": "start"})
    assert jobs.fetched(record, "--attempt", 1)["attempt-1/out/model"] == "1"


def test_snapshot_is_restored_again_if_the_fresh_attempt_fails_too(jobs):
    script = f"""echo start >> run.log
        case $P2P_ATTEMPT in 1) echo 5 > epoch; echo saved; {jobs.waits};; 2) exit 1;; 3) echo 1 > epoch; exit 1;;
        *) cp epoch model;; esac"""
    record = jobs.interrupted(script, "--retry-backoff", 0)
    assert (record["attempt"], jobs.fetched(record)["model"]) == (4, "5")


def test_failure_stands_if_the_retry_skips_the_failed_step(jobs):
    script = "[ -f model.pt ] || { echo half > model.pt; echo diverged >&2; exit 7; }; cp model.pt report.txt"
    record = jobs.finished(script, "--retry-backoff", 0, "--publish", "skipped")
    assert (record["reason"], record["attempt"], record["exit_code"]) == ("incomplete_result", 2, 7)
    assert "'model.pt'" in record["error"] and record["error"].endswith("exit code 7: diverged")


def test_job_that_always_fails_gets_its_usual_attempts(jobs):
    assert jobs.finished("mkdir -p logs; echo start > logs/run.log; exit 1", "--retry-backoff", 0)["attempt"] == 3


def test_moved_folder_counts_as_written(jobs, project):
    for name, text in (("best", "old"), ("candidate", "new")):
        (project / name).mkdir()
        (project / name / "model").write_text(text)
    assert jobs.fetched(jobs.finished("rm -r best; mv candidate best")) == {"best/model": "new"}


@pytest.mark.parametrize(
    "script",
    [
        "echo 1 > base/config; ln -s base best",
        "mkdir .cache; cp -r base .cache; ln -s .cache/base best",
        'cp -r base .cache; mkdir "$P2P_CHECKPOINT_DIR/best"; ln -s "$PWD/.cache/model" "$P2P_CHECKPOINT_DIR/best"',
    ],
    ids=["uploaded", "cache", "checkpoints"],
)
def test_link_to_files_that_are_no_outputs_is_stored_as_those_files(jobs, project, script):
    (project / "base").mkdir()
    (project / "base/model").write_text("weights")
    assert jobs.fetched(jobs.finished(script))["best/model"] == "weights"


def test_target_of_a_link_beside_the_outputs_is_restored_with_the_link(jobs):
    script = f"""if [ -L out/best ]; then cp out/best/model out/resumed; else mkdir out step5; echo 5 > step5/model
        ln -s . latest; ln -s ../latest/step5 out/best; echo saved; {jobs.waits}; fi"""
    assert jobs.fetched(jobs.interrupted(script, "--output", "out")) == {"out/best/model": "5", "out/resumed": "5"}


def test_output_directory_alone_is_published_and_passed_on(jobs):
    script = 'echo 1 > last; echo 2 > best; cp best "$P2P_OUTPUT_DIR"'
    record = jobs.finished(script, "--publish", "kept-part")
    assert jobs.fetched(record) == {"best": "2", "last": "1"}
    assert jobs.downloaded("files", "get", "kept-part") == {"best": "2"}
    assert jobs.fetched(jobs.finished("ls in > seen", "--from", f"{record['id']}:in")) == {"seen": "best"}


def test_output_directory_wins_a_path_that_both_have(jobs):
    record = jobs.finished('echo draft > model; echo final > "$P2P_OUTPUT_DIR/model"')
    assert jobs.fetched(record) == {"model": "final", "working-dir/model": "draft"}


def test_files_above_the_start_are_kept(jobs, project):
    (project / "src").mkdir()
    (project / "src/train.py").touch()
    assert jobs.fetched(jobs.finished("echo 1 > a; echo 2 > ../b", "--cwd", "src")) == {"src/a": "1", "b": "2"}


def test_none_keeps_nothing_also_in_a_rerun(jobs):
    record = jobs.finished("echo weights > model.pt", "--output", "none")
    again = jobs.node.wait_for(p2pctl("rerun", record["id"], via=jobs.node).id, "completed")
    assert [(job["outputs"], job["warnings"]) for job in (record, again)] == [([], [])] * 2


def test_link_to_an_input_is_published_as_that_file(jobs, project):
    p2pctl("files", "put", project / "given.txt", "candidate", via=jobs.node)
    flags = ["--input", "candidate", "--output", "net", "--publish", "linked"]
    jobs.finished("mkdir net; ln -s ../candidate net/model", *flags)
    assert jobs.downloaded("files", "get", "linked") == {"net/model": "given"}


@pytest.mark.parametrize("target", ["/etc/passwd", "../nowhere", "nowhere"])
def test_other_link_fails_only_a_publication(jobs, target):
    script = f"mkdir net; echo 1 > net/config; ln -s {target} net/model"
    assert jobs.finished(script, "--output", "net", "--cache")["state"] == "completed"
    flags = ["--working-dir", jobs.project, "--output", "net", "--cache", "--publish", "dead"]
    refusal = p2pctl("submit", *flags, "--", "sh", "-ec", script, via=jobs.node).err
    assert "net/model" in refusal.partition("the same step has run")[2]
    record = jobs.finished(script, "--output", "net", "--publish", "dead")
    assert (record["state"], "'net/model' is a link" in record["failure"]) == ("failed", True)


def test_absent_output_fails_the_job_without_a_retry_and_keeps_the_others(jobs):
    job = jobs.submit(f"echo 0 > one; {jobs.waits}; echo 1 > one", "--output", "one", "--output", "two")
    wait_until(lambda: jobs.node.job(job)["snapshot"])
    jobs.gate.touch()
    record = jobs.node.wait_for(job, "completed", "failed")
    assert (record["state"], record["attempt"], record["warnings"]) == ("failed", 1, [])
    assert record["failure"].endswith("it did not write a declared output: 'two'")
    assert jobs.fetched(record) == {"one": "1"}


def test_output_that_was_up_to_date_is_not_absent(jobs):
    assert jobs.finished("true", "--output", "given.txt")["state"] == "completed"


def test_upload_keeps_its_times(jobs, project):
    os.utime(project / "given.txt", (10**9, 10**9))
    record = jobs.finished("mkdir out; stat -c %Y given.txt > out/time", "--output", "out")
    assert (jobs.fetched(record), "project" in record["outputs"][0]) == ({"out/time": str(10**9)}, False)


def test_job_is_adopted_with_what_it_was_given(start_node, project):
    jobs = Jobs(node := start_node("--no-populate"), project)
    job = jobs.submit(f"echo 1 > before; {jobs.waits}; echo 2 > after")
    node.wait_for(job, "running")
    node.kill(signal.SIGTERM)
    node.start()
    jobs.gate.touch()
    assert jobs.fetched(node.wait_for(job, "completed")) == {"before": "1", "after": "2"}


def test_run_keeps_a_link_to_its_upload_and_brings_back_the_target_of_another(running_node, project):
    script = "mkdir out; echo weights > last; ln -s ../last out/model; ln -s ../given.txt out/data"
    p2pctl("run", "--cpus", 0.1, "--output", "out", "--", "sh", "-c", script, via=running_node, cwd=project)
    assert ((project / "out/model").read_text(), (project / "out/data").is_symlink()) == ("weights\n", True)


def test_run_fails_if_a_model_beside_the_project_does_not_come_back(running_node, project: Path):
    script = "mkdir ../models; echo weights > ../models/model.pt"
    said = p2pctl("run", "--cpus", 0.1, "--", "sh", "-c", script, via=running_node, cwd=project)
    assert (said.code, "models/model.pt" in said.err.partition("did not come back")[2]) == (1, True)
