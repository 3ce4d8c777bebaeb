"""The submitit plugin, found by entry points: ``submitit.AutoExecutor(folder, cluster="p2p")``.

Results and logs are stored in the cluster, not in submitit's folder, so nodes need no shared filesystem. The
files that a function writes in its working directory come back as an executor's do, to the program that submitted it.

With ``nodes=2``, the function runs on both nodes, and the result is that of rank 0.

``submitit.JobEnvironment()`` works if this package is installed in the job's environment. Its `job_id` is that of the
submitted job, and `array_job_id` and `array_task_id` are its two parts. ``paths.folder`` is ``$P2P_OUTPUT_DIR``. In a
multi-node job, `hostnames` has the address of rank 0, followed by the ids of the other nodes.

``TorchDistributedEnvironment().export()`` uses the cluster's ``MASTER_ADDR`` and ``MASTER_PORT``, and does not need
``overwrite=True``. It narrows ``CUDA_VISIBLE_DEVICES`` to the job's first GPU, unless you pass
``set_cuda_visible_devices=False``.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping, Sequence
from concurrent.futures import CancelledError, Future, wait
from pathlib import Path
from typing import Any, ClassVar

import cloudpickle
from submitit import Job, JobEnvironment
from submitit.core.core import Executor
from submitit.core.utils import DelayedSubmission, JobPaths, UncompletedJobError
from submitit.helpers import TorchDistributedEnvironment

from config import contexts
from coordination.errors import InvalidInput
from p2p.client.calls import PackedCall, RemoteTraceback, name_of
from p2p.client.client import Client
from p2p.client.fields import body_of, keywords
from p2p.client.futures import Call, JobFailed
from p2p.client.integrations import submitit_call

cloudpickle.register_pickle_by_value(submitit_call)  # the job's Python may not have this project
SLURM_STATES = {"waiting": "PENDING", "claimed": "CONFIGURING"}  # the other states have the same names in Slurm


class P2PJob(Job):  # type: ignore[misc]
    """See `submitit.Job`. It can be pickled, or recreated from its id: ``P2PJob(folder, job_id)``."""

    _cancel_at_deletion = False

    def __init__(self, folder: str | Path, job_id: str, client: Client | None = None, call: Future[Any] | None = None):
        self._client = client or Client()
        self._call = call or self._client.job(job_id)
        super().__init__(folder, job_id)

    def _register_in_watcher(self) -> None:
        """The client polls for its own futures."""

    def wait(self) -> None:
        wait([self._call])

    def done(self, force_check: bool = False) -> bool:
        return self._call.done()

    def _get_outcome_and_result(self) -> tuple[str, Any]:
        try:
            return "success", self._call.result()
        except (JobFailed, CancelledError) as error:
            raise UncompletedJobError(str(error) or f"job {self.job_id} was cancelled") from None
        except Exception as error:
            cause = error.__cause__
            return "error", cause.text if isinstance(cause, RemoteTraceback) else str(error)

    def cancel(self, check: bool = True) -> None:
        self._client.cancel(self.job_id)

    @property
    def state(self) -> str:
        state: str = self.get_info()["state"]
        return SLURM_STATES.get(state, state.upper())

    def get_info(self, mode: str = "force") -> dict[str, Any]:
        return self._client.connection.get(f"/jobs/{self.job_id}")

    def _get_logs_string(self, name: str) -> str | None:
        return "".join(self._client.logs(self.job_id, stream=name))

    def __del__(self) -> None:
        if self._cancel_at_deletion and not self.done():
            self.cancel()

    def __getstate__(self) -> dict[str, Any]:
        stored = {name: value for name, value in vars(self).items() if name not in ("_client", "_call")}
        return {**stored, "urls": self._client.connection.urls, "context": self._client.connection.target.context}

    def __setstate__(self, state: dict[str, Any]) -> None:
        context = state.pop("context", None)
        if context is not None and context in contexts.names():  # another machine may lack it
            self._client = Client(context=context, working_dir=None)
            del state["urls"]
        else:
            self._client = Client(state.pop("urls"), working_dir=None)
        self.__dict__.update(state)
        self._call = self._client.job(self.job_id)


class P2PExecutor(Executor):  # type: ignore[misc]
    """`submitit.AutoExecutor` passes on its ``p2p_`` arguments: `Client`'s here, job fields in `update_parameters`."""

    job_class = P2PJob

    def __init__(
        self,
        folder: str | Path,
        url: str | None = None,
        working_dir: str | None = ".",
        python: str | Sequence[str] | None = None,
        context: str | None = None,
    ) -> None:
        super().__init__(folder)
        self._client = Client(url, context=context, working_dir=working_dir, python=python)
        self._one_output = False

    @classmethod
    def affinity(cls) -> int:
        """`AutoExecutor` never selects this cluster automatically."""
        return 0

    @classmethod
    def _valid_parameters(cls) -> set[str]:
        return set(keywords())

    def _convert_parameters(self, params: dict[str, Any]) -> dict[str, Any]:
        self._one_output = params.get("stderr_to_stdout", self._one_output)
        return fields_of(params)

    def _internal_update_parameters(self, **kwargs: Any) -> None:
        body_of(kwargs)
        self.parameters.update(kwargs)

    def _internal_process_submissions(self, delayed_submissions: Sequence[DelayedSubmission]) -> list[P2PJob]:
        client = self._client
        env = {**self.parameters.get("env", {}), "SUBMITIT_EXECUTOR": self.name()}
        fields: Any = {"name": name_of(delayed_submissions[0].function), **self.parameters, "env": env}
        packed = [
            PackedCall.of(
                submitit_call.run, (submission.function, self._one_output, *submission.args), submission.kwargs
            )
            for submission in delayed_submissions
        ]
        calls: list[Call[Any]]
        if len(packed) == 1:
            calls = [client.send_call(packed[0], fields, returns_files=True)]
        else:
            calls = client.send_calls(packed, fields, calls_per_job=1, returns_files=True).calls
        return [P2PJob(self.folder, call.job, client, call) for call in calls]


def fields_of(parameters: Mapping[str, Any]) -> dict[str, Any]:
    """Converts submitit's common parameters to job fields. Raises InvalidInput."""
    if parameters.get("tasks_per_node", 1) != 1:
        raise InvalidInput("tasks_per_node", "must be 1: a job runs one task per node, which may start processes")
    named = {"name": "name", "nodes": "nodes", "cpus_per_task": "cpus", "gpus_per_node": "gpus"}
    fields = {named[name]: value for name, value in parameters.items() if name in named}
    if "timeout_min" in parameters:
        fields["timeout_seconds"] = 60 * parameters["timeout_min"]
    if "mem_gb" in parameters:
        fields["memory_mb"] = round(1024 * parameters["mem_gb"])
    return fields


class P2PJobEnvironment(JobEnvironment):  # type: ignore[misc]
    """The result of `submitit.JobEnvironment()` in a job."""

    _env: ClassVar = {
        "job_id": "P2P_JOB_ID",
        "array_job_id": "P2P_ARRAY_ID",
        "array_task_id": "P2P_ARRAY_INDEX",
        "num_tasks": "WORLD_SIZE",
        "num_nodes": "WORLD_SIZE",
        "node": "NODE_RANK",
        "global_rank": "RANK",
        "local_rank": "LOCAL_RANK",
    }

    job_id = JobEnvironment.raw_job_id  # also in an array, so that it equals `P2PJob.job_id`

    @property
    def hostname(self) -> str:
        return self.hostnames[self.node] if "P2P_GANG_NODES" in os.environ else socket.gethostname()

    @property
    def hostnames(self) -> list[str]:
        """The address of the first node, which the others connect to, followed by the ids of the others."""
        others = os.environ.get("P2P_GANG_NODES", "").split(",")[1:]
        return [os.environ.get("MASTER_ADDR") or socket.gethostname(), *others]

    @property
    def paths(self) -> JobPaths:
        return JobPaths(os.environ["P2P_OUTPUT_DIR"], job_id=self.job_id, task_id=self.global_rank)


def _export(self: Any, set_cuda_visible_devices: bool = True, overwrite: bool = False) -> Any:
    """Replaces `TorchDistributedEnvironment.export`, which assumes that Slurm hides the GPUs of other jobs and that
    ``MASTER_ADDR`` and ``RANK`` are unset. Here the local rank selects one of the job's own GPUs."""
    if set_cuda_visible_devices:
        gpus = os.environ.get("CUDA_VISIBLE_DEVICES", "").split(",")
        os.environ["CUDA_VISIBLE_DEVICES"] = gpus[self.local_rank % len(gpus)]
    return _original_export(self, set_cuda_visible_devices=False, overwrite=True)


_original_export = TorchDistributedEnvironment.export
if P2PJobEnvironment().activated():  # submitit loads its plugins before it can call `export`
    TorchDistributedEnvironment.export = _export
