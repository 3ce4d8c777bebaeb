"""Responses about the processes of a running job."""

from __future__ import annotations

from typing import Annotated, Literal

from typing_extensions import TypedDict

from coordination.responses import says


class JobProcess(TypedDict):
    """One process of a job, sampled over one second."""

    pid: int
    parent: int
    depth: Annotated[int, says("number of its ancestors within the job")]
    command: str
    state: Annotated[
        Literal["works", "waits", "stopped", "ended"], says("ended: a zombie, which its parent has not reaped")
    ]
    says: Annotated[str, says("human-readable description of its activity")]
    idle_seconds: Annotated[float, says("how long the process is known to have been idle")]
    threads: int
    cpu_percent: Annotated[float, says("CPU use, in percent of one core")]
    memory_mb: float
    read_bytes_per_second: Annotated[int | None, says("disk reads; null if the node lacks permission to measure them")]
    written_bytes_per_second: int | None
    gpu_memory_mb: Annotated[int | None, says("null if it holds no GPU memory")]


class Stack(TypedDict):
    """The stack traces of an attempt's Python processes."""

    job: str
    attempt: int
    node: str
    text: Annotated[str, says("time of and reason for the dump, then each process and thread, innermost call first")]


class ListeningPort(TypedDict):
    """A TCP port on which a process of a job listens."""

    port: int
    pid: int
    command: Annotated[str, says("name of the program")]


class JobPorts(TypedDict):
    """The ports of a running job on one node."""

    job: str
    attempt: int
    node: str
    ports: list[ListeningPort]


class JobProcesses(TypedDict):
    """The processes of a job on one node."""

    job: str
    attempt: int
    node: Annotated[str | None, says("null if the job is not running")]
    says: Annotated[str, says("human-readable summary of their activity")]
    gpu_percent: Annotated[
        float | None, says("utilization of the job's busiest GPU; null without a GPU or a measurement")
    ]
    processes: Annotated[list[JobProcess], says("parents before their children")]
    left_out: Annotated[int, says("number of processes that are not listed")]


class Signalled(TypedDict):
    """The attempt that got a signal."""

    job: str
    attempt: int
    node: Annotated[str, says("the job's first node")]
