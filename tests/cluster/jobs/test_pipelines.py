"""Jobs receive the outputs of other jobs. The examples of docs/guides/pipelines.md run in `test_docs_pages`."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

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


@pytest.mark.quick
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
    assert "the best of only 2 of 3 runs" in best.err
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


IN_PLACE = """
- {name: a, outputs: [data], command: [sh, -c, 'mkdir data; echo new > data/a; echo top > "$P2P_OUTPUT_DIR/top"']}
- {name: b, outputs: [data], command: [sh, -c, 'mkdir data; echo b > data/b']}
- {name: use, working_dir: ., cwd: sub, from: {.: [a, b]}, command: [sh, -c, 'cat data/* top > all']}
- {name: last, from: "use:.", command: [sh, -c, 'ls; cat all']}
- {name: other, outputs: [data], command: [sh, -c, 'mkdir data; echo other > data/a']}
- {name: clash, from: ["a:.", "other:."], max_attempts: 1, command: [ls]}
"""


@pytest.mark.quick
def test_sources_at_dot_replace_uploaded_files_and_must_not_collide(running_node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "sub/data").mkdir(parents=True)
    (tmp_path / "sub/data/a").write_text("stale\n")
    (tmp_path / "sub/data/c").write_text("uploaded\n")
    (tmp_path / "p.yaml").write_text(IN_PLACE)
    said = p2pctl("submit", "--file", tmp_path / "p.yaml", via=running_node)
    assert said.code == DONE, said.err
    a, _, _, last, other, clash = said.out.split()
    assert p2pctl("wait", last, via=running_node).code == DONE
    assert p2pctl("logs", last, via=running_node).out.split() == ["all", "new", "b", "uploaded", "top"]
    waited = p2pctl("wait", clash, via=running_node)
    assert f"{a} and {other} have different outputs at 'data/a'" in " ".join((waited.out + waited.err).split())


def test_cached_step_finds_the_directory_of_an_output_that_was_left_out(
    running_node: NodeProcess, tmp_path: Path
) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "out/old").write_text("fetched")
    step = "{cache: true, working_dir: ., outputs: [out], command: [sh, -c, 'cd out && touch new && ls']}"
    (tmp_path / "p.yaml").write_text(step)
    said = p2pctl("submit", "--wait", "--file", tmp_path / "p.yaml", via=running_node)
    assert (said.code, said.out.split()) == (DONE, ["new"]), said.err
