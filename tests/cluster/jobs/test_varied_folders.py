"""A kind whose variants each have their own folder, variable and name, on a real node."""

import subprocess

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import wait_until
from tests.support.patience import HUNG

JOBS = """
kinds:
  tracked:
    working_dir: "code/{folder}"
    command: [sh, -c, 'echo "$(cat word) {lr} $RUN"']
    requires: {cpus: 0.1}
    name: "train-{run}"
    env: {RUN: "{run}", API_TOKEN: "{token}"}
    params: {token: hunter2hunter2}
    populate: {pending: 2, total: 2, vary: [{run: a, lr: 0.1, folder: old}, {run: b, lr: 0.2, folder: new}]}
"""


@pytest.mark.parametrize("is_archive", [False, True])
def test_each_variant_runs_in_its_own_folder(start_node, tmp_path, is_archive):
    (none := tmp_path / "none.yaml").write_text("kinds: {}")
    node, project = start_node("--jobs-file", str(none)), tmp_path / "project"
    for name in ("old", "new"):
        (project / "code" / name).mkdir(parents=True)
        (project / "code" / name / "word").write_text(name)
    (project / "jobs.yaml").write_text(JOBS)

    if is_archive:
        archive = subprocess.check_output(["tar", "cz", "."], cwd=project, timeout=HUNG)
        curl = ["curl", "-sSf", "-H", "Content-Type: application/octet-stream", "--data-binary", "@-"]
        subprocess.run([*curl, f"{node.url}/definition"], input=archive, check=True, timeout=HUNG)
    else:
        applied = p2pctl("jobs", "apply", str(project / "jobs.yaml"), via=node)
        assert applied.code == 0, applied.err

    def completed():
        return {job["name"]: job["id"] for job in node.request("GET", "/jobs?state=completed")[1]["jobs"]}

    wait_until(lambda: len(completed()) == 2)
    first = completed()["train-a"]
    for shown in (p2pctl("job", first, option, via=node).out for option in ("--json", "--spec")):
        assert "API_TOKEN" in shown and "hunter2" not in shown
    rerun = p2pctl("rerun", first, "--param", "run=c", "--param", "lr=3", via=node)
    assert rerun.code == 0, rerun.err
    wait_until(lambda: len(completed()) == 3)
    logs = {name: p2pctl("logs", id, via=node).out for name, id in completed().items()}
    assert logs == {"train-a": "old 0.1 a\n", "train-b": "new 0.2 b\n", "train-c": "old 3 c\n"}
