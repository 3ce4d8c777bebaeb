"""The placement benchmark: its figures on small clusters, and its errors for bad input."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

from bench.placement_trace import POLICIES, main
from tests.support.nodes import ROOT
from tests.support.patience import HUNG

TRACES = ROOT.parent / "shared" / "traces"
NODE_LIST, DEFAULT = TRACES / "openb_node_list_gpu_node.csv", TRACES / "openb_pod_list_default.csv"
# Published at 130 % over ten seeds (Weng et al., USENIX ATC 2023).
RANDOM, FGD = 87.47, 95.39

WHOLE = bool(os.environ.get("P2P_CAMPAIGN"))

Rows = Iterable[tuple[object, ...]]
Files = tuple[Path, Path]


def nodes_csv(path: Path, rows: Rows) -> Path:
    lines = [f"n{n},{','.join(map(str, row))}" for n, row in enumerate(rows)]
    path.write_text("\n".join(["sn,cpu_milli,memory_mib,gpu,model", *lines, ""]))
    return path


def pods_csv(path: Path, rows: Rows) -> Path:
    lines = [f"p{n},{','.join(map(str, row))}" for n, row in enumerate(rows)]
    path.write_text("\n".join(["name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec", *lines, ""]))
    return path


@pytest.fixture
def files(tmp_path: Path) -> Files:
    """A cluster in which half of the nodes have little CPU per GPU.

    All jobs fit if the CPU-heavy ones avoid those nodes, but best fit places them there. Only some GPU shares add up to
    a whole GPU.
    """
    nodes = [*[(24_000, 256_000, 8, "A10")] * 8, *[(96_000, 256_000, 8, "A10")] * 8]
    pods = [
        *[(2_000, 4_000, 1, 1000, "")] * 40,
        *[(10_000, 4_000, 1, 1000, "")] * 40,
        *[(2_000, 4_000, 1, 600, "")] * 10,
        *[(2_000, 4_000, 1, 400, "")] * 10,
        *[(4_000, 4_000, 2, 1000, "A10|V100")] * 2,
        *[(1_000, 4_000, 0, 0, "")] * 10,
    ]
    return nodes_csv(tmp_path / "nodes.csv", nodes), pods_csv(tmp_path / "pods.csv", pods)


def bench(nodes: Path, pods: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "bench.placement_trace", "--nodes", str(nodes), "--pods", str(pods), *flags]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=HUNG)


Command = Callable[..., tuple[int, str, str]]


@pytest.fixture
def command(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Command:
    """Runs the command in this process, for speed, and returns (exit status, stdout, stderr)."""

    def run(nodes: Path, pods: Path, *flags: str) -> tuple[int, str, str]:
        monkeypatch.setattr(sys, "argv", ["placement_trace", "--nodes", str(nodes), "--pods", str(pods), *flags])
        status = main()
        return status, *capsys.readouterr()

    return run


Figures = Callable[..., dict[str, dict[str, Any]]]


def lines_by_policy(stdout: str) -> dict[str, dict[str, Any]]:
    lines = [json.loads(line) for line in stdout.splitlines()]
    return {line["policy"]: line for line in lines}


@pytest.fixture
def figures(command: Command) -> Figures:
    """Runs the command and returns its JSON lines by policy."""

    def of(files: Files, *flags: str) -> dict[str, dict[str, Any]]:
        status, out, err = command(*files, "--json", *flags)
        assert (status, err) == (0, "")
        return lines_by_policy(out)

    return of


def timeless(line: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in line.items() if not name.startswith("decision_ms")}


def test_every_policy_has_its_line_and_ours_strands_least(files: Files, figures: Figures) -> None:
    found = figures(files, "--seeds", "42-46")
    assert list(found) == list(POLICIES)
    for name, line in found.items():
        assert {"policy", "gpu_allocation_100", "gpu_allocation_130", "decision_ms_median"} <= set(line)
        low, high = line["gpu_allocation_130_range"]
        assert 50 < low <= line["gpu_allocation_130"] <= high <= 100, name
        assert line["gpu_allocation_100"] <= line["gpu_allocation_130"], "jobs never leave"
        assert 0 < line["decision_ms_median"] <= line["decision_ms_p99"]
        assert (line["seeds"], line["failures"] > 0) == (5, True)
    at_130 = {name: line["gpu_allocation_130"] for name, line in found.items()}
    for other in ("random", "first-fit", "best-fit"):
        assert at_130["ours"] > at_130[other] + 0.5, at_130
    assert at_130["ours-known"] > at_130["best-fit"] + 0.5, at_130


@pytest.mark.parametrize("policy", ["random", "fgd", "ours"])
def test_the_same_seed_gives_the_same_figures(files: Files, figures: Figures, policy: str) -> None:
    first, again, other = (figures(files, "--policy", policy, "--seeds", seed)[policy] for seed in ("7", "7", "8"))
    assert timeless(first) == timeless(again)
    assert timeless(first) != timeless(other)


@pytest.mark.system
def test_seeds_are_a_list_or_a_range_and_may_be_shared_among_processes(files: Files, figures: Figures) -> None:
    range_, list_ = (figures(files, "--policy", "random", "--seeds", seeds)["random"] for seeds in ("3-5", "3,4,5"))
    done = bench(*files, "--json", "--policy", "random", "--seeds", "3-5", "--processes", "2")
    shared = lines_by_policy(done.stdout)["random"]
    assert timeless(range_) == timeless(list_) == timeless(shared)


def test_without_json_a_table_comes_first(files: Files, command: Command) -> None:
    _, out, _ = command(*files, "--policy", "first-fit", "--seeds", "1")
    *table, last = out.splitlines()
    assert json.loads(last)["policy"] == "first-fit"
    assert any(line.split()[:1] == ["first-fit"] for line in table)


# Small enough to verify by hand: the share of GPUs allocated at 130 % demand.
NODE = [(8_000, 8_000, 1, "A10")]


@pytest.mark.parametrize(
    ("nodes", "pods", "at_130"),
    [
        ([(8_000, 8_000, 2, "A10")], [(1_000, 1_000, 1, 1000, "")], 100.0),
        ([(8_000, 8_000, 1, "A10")], [(1_000, 1_000, 1, 600, "")], 60.0),
        ([(8_000, 8_000, 2, "A10")], [(6_000, 1_000, 1, 1000, "")], 50.0),  # CPU for only one pod
        ([(8_000, 1_500, 2, "A10")], [(1_000, 1_000, 1, 1000, "")], 50.0),  # memory for only one pod
        ([*NODE, (8_000, 8_000, 1, "T4")], [(1_000, 0, 1, 1000, "T4|V100")], 50.0),
        # "A10" must not match A100 as a prefix
        ([*NODE, (8_000, 8_000, 1, "A100")], [(1_000, 0, 1, 1000, "A10")], 50.0),
    ],
    ids=["all fit", "an unusable remainder", "CPU runs out", "memory runs out", "a model", "exactly that model"],
)  # fmt: skip
def test_the_share_of_gpu_allocated_is_counted(
    tmp_path: Path, figures: Figures, nodes: Rows, pods: Rows, at_130: float
) -> None:
    made = nodes_csv(tmp_path / "n.csv", nodes), pods_csv(tmp_path / "p.csv", pods)
    found = figures(made, "--policy", "ours", "--seeds", "1-2")["ours"]
    assert found["gpu_allocation_130"] == at_130


# -- bad input -------------------------------------------------------------------------------------------------------

NODES_HEAD, PODS_HEAD = "cpu_milli,memory_mib,gpu,model", "cpu_milli,memory_mib,num_gpu,gpu_milli"
NODES_OK, PODS_OK = f"{NODES_HEAD}\n8000,8000,1,A10\n", f"{PODS_HEAD}\n1000,1000,1,500\n"


@pytest.mark.parametrize(
    ("nodes", "pods", "flags", "told"),
    [
        (None, PODS_OK, [], "nodes.csv: No such file or directory"),
        (NODES_OK, None, [], "pods.csv: No such file or directory"),
        ("", PODS_OK, [], "nodes.csv: column cpu_milli is missing"),
        (f"{NODES_HEAD}\n", PODS_OK, [], "nodes.csv: has no rows"),
        (NODES_OK, f"{PODS_HEAD}\n", [], "pods.csv: has no rows"),
        ("cpu_milli,memory_mib,model\n1,1,A10\n", PODS_OK, [], "nodes.csv: column gpu is missing"),
        (NODES_OK, "cpu_milli,memory_mib,num_gpu\n1,1,1\n", [], "pods.csv: column gpu_milli is missing"),
        (f"{NODES_OK}many,1,1,A10\n", PODS_OK, [], "nodes.csv, line 3: cpu_milli is 'many', not a whole number"),
        (f"{NODES_OK}8000\n", PODS_OK, [], "nodes.csv, line 3: memory_mib is None, not a whole number"),
        (NODES_OK, f"{PODS_OK}1,-1,1,500\n", [], "pods.csv, line 3: memory_mib is -1, not 0 or more"),
        (NODES_OK, f"{PODS_OK}1,1,1,1001\n", [], "pods.csv, line 3: gpu_milli is 1001, not 0 to 1000"),
        (NODES_OK, f"{PODS_OK}1,1,1,0\n", [], "pods.csv, line 3: gpu_milli is 0, but num_gpu is 1"),
        (f"{NODES_HEAD}\n8000,8000,0,\n", PODS_OK, [], "nodes.csv: no node has a GPU"),
        (NODES_OK, f"{PODS_HEAD}\n1000,1000,0,0\n", [], "pods.csv: no pod asks for a GPU"),
        (NODES_OK, PODS_OK, ["--seeds", "51-42"], "--seeds: '51-42' is neither a range"),
        (NODES_OK, PODS_OK, ["--seeds", "many"], "--seeds: 'many' is neither a range"),
        (NODES_OK, PODS_OK, ["--seeds", ""], "--seeds: '' is neither a range"),
        (
            NODES_OK,
            PODS_OK,
            ["--policy", "worst-fit"],
            "--policy: there is no 'worst-fit'; there are random, first-fit",
        ),
        (NODES_OK, PODS_OK, ["--processes", "0"], "--processes: 0 is less than 1"),
    ],
    ids=lambda value: value.partition(": ")[2] if isinstance(value, str) and ": " in value else "",
)
def test_bad_input_gives_a_one_line_error(
    tmp_path: Path, command: Command, nodes: str | None, pods: str | None, flags: list[str], told: str
) -> None:
    for name, text in (("nodes.csv", nodes), ("pods.csv", pods)):
        if text is not None:
            (tmp_path / name).write_text(text)
    status, out, err = command(tmp_path / "nodes.csv", tmp_path / "pods.csv", "--json", *flags)
    assert (status, out) == (2, "")
    (line,) = err.splitlines()
    assert line.startswith("placement_trace: ")
    assert told in line


@pytest.mark.system
def test_command_exits_with_2_and_no_traceback(tmp_path: Path) -> None:
    done = bench(tmp_path / "nodes.csv", tmp_path / "pods.csv")
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr == f"placement_trace: {tmp_path / 'nodes.csv'}: No such file or directory\n"


@pytest.mark.parametrize("content", [b"\x00\x01\x02", b"\xff\xfe\xfa", b"PK\x03\x04" + bytes(range(256))], ids=str)
def test_binary_file_gives_a_one_line_error(tmp_path: Path, command: Command, content: bytes) -> None:
    (tmp_path / "nodes.csv").write_bytes(content)
    (tmp_path / "pods.csv").write_text(PODS_OK)
    status, _, err = command(tmp_path / "nodes.csv", tmp_path / "pods.csv")
    assert status == 2
    (line,) = err.splitlines()
    assert "nodes.csv: " in line


def test_folder_is_rejected(tmp_path: Path, command: Command) -> None:
    assert command(tmp_path, tmp_path) == (2, "", f"placement_trace: {tmp_path}: Is a directory\n")


# -- the trace itself ------------------------------------------------------------------------------------------------


@pytest.mark.campaign("properties")
@pytest.mark.skipif(not (NODE_LIST.exists() and DEFAULT.exists()), reason="the trace is not beside this checkout")
def test_on_the_trace_ours_leaves_less_unused_than_the_published_best(tmp_path: Path, figures: Figures) -> None:
    """Compare with the best published policy on every fourth line of the trace.

    With P2P_CAMPAIGN, compare with the published figures on the whole trace.
    """
    if WHOLE:
        trace = NODE_LIST, DEFAULT
        random = figures(trace, "--policy", "random", "--seeds", "42")["random"]
        assert abs(random["gpu_allocation_130"] - RANDOM) < 2
        best_at_100, best_at_130 = 95.23, FGD
    else:
        trace = every_fourth(NODE_LIST, tmp_path), every_fourth(DEFAULT, tmp_path)
        best = figures(trace, "--policy", "fgd", "--seeds", "42")["fgd"]
        best_at_100, best_at_130 = best["gpu_allocation_100"], best["gpu_allocation_130"]
    ours = figures(trace, "--policy", "ours", "--seeds", "42")["ours"]
    assert ours["gpu_allocation_130"] > best_at_130
    assert ours["gpu_allocation_100"] > best_at_100


def every_fourth(file: Path, folder: Path) -> Path:
    head, *rows = file.read_text().splitlines()
    (folder / file.name).write_text("\n".join([head, *rows[::4], ""]))
    return folder / file.name
