"""Jobs receive the outputs of other jobs. The examples of docs/how-to/pipelines.md run in `test_docs_pages`."""

from __future__ import annotations

import json
from pathlib import Path

from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess

RUN = """
[ {lr} = bad ] && exit 1
mkdir -p out/empty; echo {lr} > out/weights; ln -s weights out/last; echo log > "$P2P_OUTPUT_DIR/log"
echo '{"val": {lr}}' > "$P2P_JOB_DIR/result.json"
"""


def submit(node: NodeProcess, *words: str) -> str:
    said = p2pctl("submit", "--no-cwd", "--max-attempts", "1", *words, via=node)
    assert said.code == DONE, said.err
    return said.out.strip()


def test_job_gets_the_members_of_a_grid_as_fetch_does_or_only_the_best(
    running_node: NodeProcess, tmp_path: Path
) -> None:
    node = running_node
    grid = submit(node, "--grid", "lr=3,bad,1", "--output", "out", "--", "sh", "-c", RUN)
    listing = ("--", "sh", "-c", "cd runs; find . -mindepth 1")
    every = submit(node, "--from", f"{grid}:runs", "--depends-on", f"{grid}:ended", *listing)
    show = ("--", "sh", "-c", 'cat model/out/last; echo "$P2P_BEST_JOB $P2P_BEST_PARAM_LR"; echo "$P2P_FROM"')
    best = p2pctl("submit", "--wait", "--from", f"{grid[:-2]}:model", "--best", "val", *show, via=node)
    weights, chosen, described = best.out.splitlines()
    assert (best.code, weights, chosen) == (DONE, "1", f"{grid}.3 1"), best.err
    assert json.loads(described)["model"]["score"] == 1
    assert "the best of only 2 of 3 members" in best.err
    job = p2pctl("job", json.loads(p2pctl("jobs", "--json", via=node).out)["jobs"][0]["id"], via=node)
    assert f"{grid}.3 at model (lowest val: 1; lr=1)" in job.out

    assert p2pctl("wait", every, via=node).code == DONE
    p2pctl("fetch", "--completed", grid, tmp_path, via=node)
    fetched = {f"./{path.relative_to(tmp_path)}" for path in tmp_path.rglob("*")}
    assert set(p2pctl("logs", every, via=node).out.split()) == {path for path in fetched if "/." not in path}


def test_steps_of_a_file_are_printed_with_their_names_and_missing_outputs_fail_the_wait(
    running_node: NodeProcess, tmp_path: Path
) -> None:
    (tmp_path / "p.yaml").write_text('- {name: use, from: make, command: [ls]}\n- {name: make, command: ["true"]}\n')
    said = p2pctl("submit", "--file", tmp_path / "p.yaml", via=running_node)
    use, make = said.out.split()
    assert said.err.splitlines() == [f"{use}  use", f"{make}  make"]
    waited = p2pctl("wait", use, via=running_node)
    assert waited.code == 120
    assert f"{make} left no outputs" in waited.out + waited.err
    array = p2pctl("submit", "--wait", "--array", "1-2", "--from", make, "--", "ls", via=running_node)
    assert (array.code, f"{make} left no outputs" in array.out) == (121, True)
