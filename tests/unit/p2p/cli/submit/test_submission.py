"""Translation of the arguments of ``p2pctl submit`` into a job."""

from __future__ import annotations

import pytest

from p2p.cli.submit.job_body import job_of
from p2p.jobfile.job_start import under_engine
from p2p.system.errors import Usage


@pytest.mark.parametrize("line", ["python train.py", "echo a && echo b"])
def test_quoted_command_line_is_rejected_with_a_hint(line: str) -> None:
    with pytest.raises(Usage, match="is a single argument, and no program has that name") as refused:
        job_of({}, [line])
    assert "sh -c" in refused.value.hint


@pytest.mark.parametrize("command", [["/opt/my tools/run"], ["./a b"], ["sh", "-c", "echo a && echo b"], ["true"]])
def test_program_path_and_arguments_may_contain_spaces(command: list[str]) -> None:
    assert job_of({}, command) == {"command": command}


@pytest.mark.parametrize(
    ("cluster", "torchrun", "per_node", "before"),
    [
        (None, False, None, []),
        ("ray", False, None, ["p2p-engine", "ray", "--"]),
        (None, True, None, ["p2p-engine", "torchrun", "--"]),
        (None, True, 4, ["p2p-engine", "torchrun", "--nproc-per-node", "4", "--"]),
    ],
)
def test_engine_is_prepended_to_the_command(
    cluster: str | None, torchrun: bool, per_node: int | None, before: list[str]
) -> None:
    command = ["python", "a b.py", "--", "$x"]
    assert under_engine(command, {"cluster": cluster, "torchrun": torchrun, "nproc-per-node": per_node}) == [
        *before,
        *command,
    ]


@pytest.mark.parametrize(
    ("command", "flags", "sentence"),
    [
        (["a"], ("spark", False, None), "--cluster: must be dask or ray"),
        (["a"], ("dask", True, None), "--cluster: cannot be combined with --torchrun"),
        (["a"], ("dask", False, 2), "--nproc-per-node: requires --torchrun"),
        ([], ("dask", False, None), "--cluster: needs a command"),
        (["python a.py"], ("dask", False, None), "'python a.py' is a single argument"),
    ],
)
def test_invalid_engine_options_are_rejected(
    command: list[str], flags: tuple[str | None, bool, int | None], sentence: str
) -> None:
    with pytest.raises(Usage, match=sentence):
        under_engine(command, dict(zip(("cluster", "torchrun", "nproc-per-node"), flags, strict=True)))
