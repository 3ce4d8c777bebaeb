"""The exceptions of a step. Their messages become the job's `error`."""

from __future__ import annotations


class ExampleError(Exception):
    """The step cannot run as requested. The message explains what to change. Exit code 2."""


def not_installed(error: ModuleNotFoundError) -> ExampleError:
    remedy = "run `scripts/setup examples` on this node, or install the package with the extra `examples`"
    return ExampleError(f"{error.name} is not installed; {remedy}")


class Stopped(Exception):
    """A signal stopped the step. Its progress is in `progress.json`. Exit code 128 + signal."""

    def __init__(self, signum: int) -> None:
        super().__init__(f"stopped by signal {signum}")
        self.signum = signum
