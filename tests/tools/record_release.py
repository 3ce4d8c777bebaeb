"""Records what a node of a release stores, for `tests/support/stored_releases.py`.

    python -m tests.tools.record_release COMMIT

A node of that commit runs a few jobs of each kind that it knows, and is stopped with work left in its queue. The tool
writes the node's folder to ``tests/data/releases/COMMIT.tar.xz``, and the node's last responses to ``COMMIT.json``.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path
from typing import Any

from tests.support.nodes import NodeProcess, wait_until
from tests.support.platforms.builds import node_prefix
from tests.support.repository import GIT
from tests.support.stored_releases import FOLDER, stored_content

# The first releases with files, with publications, and with inputs that are chosen when a job starts.
FILES, PUBLICATIONS, LATE_INPUTS = "cbc1c88c", "75a3d704", "20296193"
P2PCTL = "import sys; from p2p.p2pctl import main; sys.exit(main())"
SMALL = {"cpus": 0.1}
OMITTED = re.compile(r"(^|/)(bin|guards|uv-cache)(/|$)|\.(sock|log|key|lock)$|^cluster\.yaml$")  # made at each start
RESUMES = """if [ "$P2P_ATTEMPT" = 1 ]; then echo '{"step":7}' > "$P2P_JOB_DIR/checkpoint.json"; exit 1; fi
test "$P2P_ATTEMPT" = 2 && exit 2; tr -dc a-z0-9 < "$P2P_JOB_DIR/checkpoint.json\""""
RESUMES_FROM_FILES = """if [ "$P2P_ATTEMPT" = 1 ]; then
mkdir new; echo 'step 7' > new/weights; mv new "$P2P_CHECKPOINT_DIR/7"; echo saved; exec sleep 3600; fi
cat "$P2P_CHECKPOINT_DIR/7/weights" note"""


class Recording:
    """A running node of the release. `unfinished` has the output that each job in its queue must print later."""

    def __init__(self, commit: str, node: NodeProcess, build: Path) -> None:
        self.commit, self.node, self.build = commit, node, build
        self.unfinished: dict[str, str] = {}
        self.downloads: list[str] = []
        self.project = build / "project"
        self.project.mkdir()
        (self.project / "note").write_text("from the project\n")

    def has(self, feature: str) -> bool:
        return subprocess.call([*GIT, "merge-base", "--is-ancestor", feature, self.commit]) == 0

    def p2pctl(self, *arguments: str) -> str:
        environment = {"PYTHONPATH": str(self.build), "HOME": str(self.build), "USER": "user", "P2P_URL": self.node.url}
        command = [sys.executable, "-P", "-c", P2PCTL, *arguments]
        return subprocess.check_output(command, env=environment, cwd=self.project, text=True).strip()

    def post(self, path: str, body: Any = None) -> None:
        status, response = self.node.request("POST", path, body)
        assert status < 300, response

    def submit(self, script: str, **fields: Any) -> str:
        return self.node.submit(command=["sh", "-c", script], requires=SMALL, retry_backoff_seconds=0, **fields)

    def submit_project(self, script: str, *options: str) -> str:
        return self.p2pctl("submit", "--working-dir", ".", "--cpus", "0.1", *options, "--", "sh", "-c", script)

    def complete(self, job: str) -> str:
        record = self.node.wait_for(job, "completed", "failed")
        assert record["state"] == "completed", record
        return job

    def finish_incomplete(self, job: str) -> None:
        """A job with an incomplete result fails. Before 0.7.0, it completed with a warning."""
        self.node.wait_for(job, "completed", "failed")

    def run_plain_jobs(self) -> None:
        first = self.complete(self.submit("""echo hello; echo '{"loss": 0.25}' > "$P2P_JOB_DIR/result.json\""""))
        self.finish_incomplete(self.submit('echo "not json" > "$P2P_JOB_DIR/result.json"', depends_on=[first]))
        self.complete(self.submit("echo member $P2P_ARRAY_INDEX", array="1-3"))
        self.node.wait_for(self.submit("echo out of luck >&2; exit 3", max_attempts=2), "failed")
        self.post(f"/jobs/{self.submit('true', not_before='2099-01-01T00:00:00Z')}/cancel", {"reason": "not wanted"})
        self.post("/schedules", {"name": "leap-day", "cron": "30 3 29 2 *", "job": {"command": ["true"]}})

    def run_jobs_with_files(self) -> None:
        for version in ("one", "two"):
            (self.build / "weights").write_text(version)
            self.p2pctl("files", "put", str(self.build / "weights"), "model", "--kind", "model", "--tag", version)
        job = self.complete(self.submit_project('mkdir "$P2P_OUTPUT_DIR/deep"; cp note "$P2P_OUTPUT_DIR/deep"'))
        self.downloads.append(f"/jobs/{job}/files/deep/note")

    def run_jobs_that_publish(self) -> None:
        job = self.complete(self.submit_project("echo games > batch", "--output", "batch", "--publish", "games"))
        self.downloads.append(f"/jobs/{job}/files/batch")
        self.finish_incomplete(self.submit_project("echo one > kept", "--output", "kept", "--output", "absent"))

    def leave_work(self) -> None:
        """Leaves jobs that can only succeed if their checkpoints, folders and inputs are still there."""
        failed = self.submit(RESUMES, max_attempts=2)
        self.node.wait_for(failed, "failed")
        if self.has(FILES):
            interrupted = self.submit_project(RESUMES_FROM_FILES)
            wait_until(lambda: "saved" in str(self.node.request("GET", f"/jobs/{interrupted}/logs")[1]))
        self.post(f"/nodes/{self.node.node_id}/cordon")
        self.post(f"/jobs/{failed}/retry")
        self.unfinished[failed] = "step7"
        self.unfinished[self.submit("echo last", depends_on=[failed])] = "last\n"
        if self.has(FILES):
            self.post(f"/jobs/{interrupted}/release")
            wait_until(
                lambda: self.node.job(interrupted).get("checkpoints") or self.node.job(interrupted).get("snapshot")
            )
            self.unfinished[interrupted] = "step 7\nfrom the project\n"
            self.unfinished[self.submit_project("cat first", "--input", "model@1:first")] = "one"
        if self.has(LATE_INPUTS):
            self.unfinished[self.submit_project("cat newest", "--input", "model@latest:newest")] = "two"


def record(commit: str, work: Path) -> None:
    build, folder = work / "build", work / "node"
    node = NodeProcess(folder, ["--no-populate", "--host", "127.0.0.1"], prefix=node_prefix(commit, build))
    node.environment = {"XDG_STATE_HOME": str(folder / "state")}
    with node:
        recording = Recording(commit, node, build)
        recording.run_plain_jobs()
        if recording.has(FILES):
            recording.run_jobs_with_files()
        if recording.has(PUBLICATIONS):
            recording.run_jobs_that_publish()
        recording.leave_work()
        content = stored_content(node, recording.downloads)
        node.kill(signal.SIGTERM)
    expected = {"stopped_at": int(time.time()), "content": content, "unfinished": recording.unfinished}
    (FOLDER / f"{commit}.json").write_text(json.dumps(expected, indent=1) + "\n")
    with tarfile.open(FOLDER / f"{commit}.tar.xz", "w:xz") as archive:
        for path in sorted(folder.rglob("*")):
            name = str(path.relative_to(folder))
            if not OMITTED.search(name) and not (path.is_symlink() and path.readlink().is_absolute()):
                archive.add(path, name, recursive=False)


if __name__ == "__main__":
    os.environ.clear()  # the runner stores the environment of its jobs
    os.environ["PATH"] = os.defpath
    FOLDER.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="release-") as temporary:
        record(sys.argv[1], Path(temporary))
