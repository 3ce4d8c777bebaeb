"""The line that is shown as the cause of a failure.

The files in tests/data/failure_logs are the stderr of real programs (Python 3.11, torch 2.13, accelerate, Hydra and GNU
make), with shorter paths. The other samples need a GPU or a service, and are written in the format of such output.
"""

from __future__ import annotations

import pytest

from p2p.worker.logs.failure_summary import LOST_PEER, cause_in, summary
from tests.support.repository import ROOT

BATCH = "ValueError: the batch size must be even, got 33"
KILLED = "was killed by SIGKILL, which often means a lack of memory"
CAUSES = {
    "accelerate": BATCH,
    "atexit": BATCH,
    "chain": "RuntimeError: the configuration is incomplete",
    "during": "ValueError: --fused needs apex",
    "group": BATCH,
    "handled": "the loss is NaN",
    "hydra": BATCH,
    "hydra_instantiate": "ValueError('the batch size must be even, got 33')",
    "hydra_key": "omegaconf.errors.ConfigAttributeError: Key 'model' is not in struct",
    "hydra_override": "Key 'lr' is not in struct",
    "loader": "FileNotFoundError: [Errno 2] No such file or directory: 'data/0001.jpg'",
    "make": BATCH,
    "make_sh": "cp: cannot stat 'nothing': No such file or directory",
    "rank1": BATCH,
    "spawn": BATCH,
    "spawn_kill": f"its process 1 {KILLED}",
    "state_dict": "RuntimeError: Error(s) in loading state_dict for Linear: size mismatch for weight: copying a param "
    "with shape torch.Size([4, 2]) from checkpoint, the shape in current model is torch.Size([3, 2]).",
    "subprocess": BATCH,
    "survivor": LOST_PEER,
    "syntax": "SyntaxError: '(' was never closed",
    "torchrun": BATCH,
    "torchrun_args": "args.py: error: unrecognized arguments: --rl 3",
    "torchrun_exit": "no data in /data/train",
    "torchrun_hydra": BATCH,
    "torchrun_kill": f"its process 1 {KILLED}",
    "torchrun_record": BATCH,
    "torchrun_tee": BATCH,
}
TRACEBACK = 'Traceback (most recent call last):\n  File "train.py", line 9, in <module>\n    main()\n'
NCCL = "torch.distributed.DistBackendError: NCCL error in: NCCLUtils.cpp:77, remote process exited or there was a network error"  # noqa: E501


def log(name: str) -> str:
    return (ROOT / f"tests/data/failure_logs/{name}.txt").read_text()


@pytest.mark.parametrize("name", CAUSES)
def test_cause_is_found_in_real_output(name: str) -> None:
    assert cause_in(log(name)) == CAUSES[name]


@pytest.mark.parametrize(
    "after",
    [
        "[rank0]:[W101 01:30:20.7 ProcessGroupNCCL.cpp:1250] Warning: destroy_process_group() was not called\n",
        "/lib/resource_tracker.py:254: UserWarning: resource_tracker: 1 leaked semaphore\n  warnings.warn('x')\n",
        "\r 30%|███       | 3/10 [00:01<00:02,  2.9it/s]\n",
        "wandb: \nwandb: Run summary:\nwandb: epoch 3\n",
        "For debugging consider passing CUDA_LAUNCH_BLOCKING=1\n",
        f"{TRACEBACK}{NCCL}\nncclRemoteError: A call failed\nLast error:\nsocketProgress: Connection closed\n",
        f"{TRACEBACK}KeyboardInterrupt\n{log('torchrun_args').partition('--rl 3')[2].partition('--rl 3')[2]}",
        "ERROR conda.cli.main_run:execute(125): `conda run python train.py` failed. (See above for error)\n",
        "srun: error: n1: task 0: Exited with exit code 1\n",
    ],
    ids=["nccl", "warning", "tqdm", "wandb", "long message", "survivor", "interrupted rank", "conda", "srun"],
)
def test_output_after_the_exception_does_not_hide_it(after: str) -> None:
    assert cause_in(f"{TRACEBACK}\x1b[1;35m{BATCH}\x1b[0m\n{after}") == BATCH


def test_exception_that_the_program_survived_is_not_blamed_for_a_later_kill() -> None:
    survived = f"{TRACEBACK}OSError: no cache\n" + "epoch 1\n" * 100
    assert cause_in(survived + log("torchrun_kill")) == f"its process 1 {KILLED}"


def test_own_network_error_is_not_taken_for_a_lost_rank() -> None:
    error = "ConnectionResetError: [Errno 104] Connection reset by peer"
    assert cause_in(f"{TRACEBACK}{error}\n") == error


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        ("killed by SIGKILL: step 41", "killed by SIGKILL, whose sender is unknown"),
        ("killed by SIGKILL (the OOM killer: no memory): step 41", "killed by SIGKILL (the OOM killer: no memory)"),
        ("killed by SIGSEGV (invalid memory access): step 41", "killed by SIGSEGV (invalid memory access)"),
        ("killed by SIGABRT (it aborted itself): step 41", "step 41"),
        ("exit code 137: step 41", f"a program that it ran {KILLED}"),
        ("exit code 139", "a program that it ran was killed by SIGSEGV"),
        ("exit code 1", ""),
    ],
)
def test_progress_is_not_quoted_as_the_cause_of_a_signal(error: str, expected: str) -> None:
    assert summary(error, "step 41" if error.endswith("41") else "", "step 42") == expected


def test_exception_on_stdout_is_used_only_if_stderr_names_no_cause() -> None:
    assert summary("exit code 1", "", f"{TRACEBACK}{BATCH}\n") == BATCH
    assert summary("exit code 1: no data", "no data", f"{TRACEBACK}{BATCH}\n") == "no data"


@pytest.mark.parametrize("unit", ["a", "a.", " ", "[a1]: ", "1%|", "Traceback (most recent call last):\n", "E: x\n"])
def test_any_output_gives_a_short_line(unit: str) -> None:
    assert len(cause_in(unit * (2**17 // len(unit)))) <= 1_000
