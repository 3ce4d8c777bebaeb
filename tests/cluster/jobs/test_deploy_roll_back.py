"""The roll-back of a deploy in docs/operating/self-play.md, with curl on three real nodes."""

import json

from tests.support.nodes import ClusterProcesses, wait_until
from tests.support.sources.documents import Page, run

# Jobs wait until a test adds a node with a worker.
JOBS = """
kinds:
  play:
    working_dir: game
    command: [sh, play]
    populate: {pending: 3, total: 3}
"""


def test_guide_returns_to_the_good_code_after_the_node_that_received_it_is_lost(tmp_path):
    _, apply, _, roll_back, *_ = Page("docs/operating/self-play.md").take("bash")
    (tmp_path / "game").mkdir()
    (tmp_path / "jobs.yaml").write_text(JOBS)

    def type_at(node, block):
        return run(f'api() {{ curl -sS --fail-with-body -w "\\n" "{node.address}$@"; }}\n{block}', tmp_path)

    def jobs(state):
        return survivor.request("GET", f"/jobs?kind=play&state={state}")[1].get("jobs", [])

    with ClusterProcesses(tmp_path, 3, flags=["--no-worker"]) as cluster:
        leader = cluster.start(voters=3).leader()
        survivor = cluster.followers()[0]
        for program in ("true", "false"):
            (tmp_path / "game/play").write_text(program)
            type_at(leader, apply)
        wait_until(lambda: [job["definition_version"] for job in jobs("pending")] == [2, 2, 2])
        leader.destroy()
        cluster.leader(other_than=leader)

        history, *_, dry_run, done = type_at(survivor, roll_back).replace("\n\n", "\n").splitlines()
        assert json.loads(history)["versions"][0]["changed_files"] == [{"action": "change", "path": "game/play"}]
        assert [(plan["version"], plan["replaced"]) for plan in map(json.loads, (dry_run, done))] == [(2, 3), (3, 3)]

        worker = cluster.make("worker")
        worker.flags = ["--no-voter", "--peers", survivor.address]
        worker.start()
        wait_until(lambda: [job["definition_version"] for job in jobs("completed")] == [3, 3, 3])
