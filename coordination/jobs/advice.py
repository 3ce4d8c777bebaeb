"""What to do about a failed job, and plain words for stored messages whose text cannot change. Pure."""

from __future__ import annotations

from coordination import causes, job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.received import AnyRecord
from coordination.jobs.spelling import Spelling, spelling_of
from coordination.wording import last_line

_RETRY = "to run it again, with the files of its last snapshot if it has one: p2pctl retry {job}"
_KILLED = "check dmesg on {node}: the usual sender is the kernel, when memory runs out ({memory} reserves more)"
_CRASHED = "to see where a Python program crashes, run it again with {fault_handler}"
_NO_PROGRAM = "check the program's name, or install it with the job's packages or {setup}"
_NO_MODULE = "check the module's name, or list its package in the project's requirements.txt or pyproject.toml"
_BY_CAUSE = {
    "timeout": "run it again with a longer {time_limit}",
    "memory_limit": "run it again with a larger {memory}",
    "out_of_memory": "request what it needs with {memory}, so that it gets a node with enough",
    "cuda_oom": "use a smaller batch, or request a larger GPU with {gpu_memory}",
    "setup_failed": "correct the job's packages or setup, and run it again; the full output: p2pctl logs {job}",
    "image_missing": "check the image's name, and that its registry lets the nodes pull it",
    "secret_missing": "check the secret's name with p2pctl jobs secrets list",
    causes.DISK_QUOTA: "the disk quota of {node} was exceeded: free space (p2pctl files usage), or raise the quota",
    causes.HUNG: "to see where it hung: p2pctl logs {job} --stack",
    **dict.fromkeys((*causes.HOST_LOST, causes.MEMBER_LOST, causes.GPU_FAILED), _RETRY),
}
_OWN_ENDS = ("exit", "not_resumed", "spawn_failed")  # with other causes, the node may have sent the signal
_BY_EXIT_CODE = {-9: _KILLED, 137: _KILLED, -11: _CRASHED, 139: _CRASHED, 127: _NO_PROGRAM}  # Linux's signals
_STORED_FLAGS = {  # the option in the fixed text of a warning
    job_warnings.NOT_RESUMED_WITH.code: ("--resume-with",),
    job_warnings.NOT_RETRIED.code: ("--no-retry-on",),
    job_warnings.UNPARSED_UUID.code: ("--cuda-devices", "index"),
}


def next_step(record: AnyRecord) -> str | None:
    """None unless the job has failed, and there is more to say than its error does."""
    if record["state"] != "failed":
        return None
    cause = causes.key_of(record.get("reason"))
    step = _BY_EXIT_CODE.get(record.get("exit_code") or 0) if cause in _OWN_ENDS else _BY_CAUSE.get(cause)
    if step is None and "ModuleNotFoundError: " in last_line(record.get("failure") or ""):
        step = _NO_MODULE
    job = record["id"] if "." in record["id"] else record["number"]
    return step and step.format(job=job, node=record.get("worker") or "its node", **_options(spelling_of(record)))


def _options(spelling: Spelling) -> dict[str, str]:
    return {
        "fault_handler": spelling.option("--env", "PYTHONFAULTHANDLER=1"),
        "gpu_memory": spelling.option("--gpu-memory"),
        "memory": spelling.option("--memory"),
        "setup": spelling.option("--setup"),
        "time_limit": spelling.option("--time-limit"),
    }


def reworded(warning: JobWarning, record: AnyRecord) -> JobWarning:
    """The stored text of these warnings is fixed, because journals replay to it."""
    message = warning["message"]
    if job_warnings.FILES_OUTSIDE.matches(warning):
        message = message.replace(job_warnings.FILES_OUTSIDE.prefix, "some files were not stored: ", 1)
    elif job_warnings.LISTED_EXIT_CODE.matches(warning):
        message = job_warnings.NOT_RETRIED.prefix + _why_code_is_final(warning, record)
    elif job_warnings.NOT_RETRIED.matches(warning) and warning["fields"].get("rule") == "own_error":
        message = message.removesuffix(hint := f"; {_any_failure(record)}") + hint
    elif flag := _STORED_FLAGS.get(warning["code"]):
        message = message.replace(" ".join(flag), spelling_of(record).option(*flag), 1)
    return {**warning, "message": message}


def _any_failure(record: AnyRecord) -> str:
    return f"{spelling_of(record).option('--max-attempts', 'N')} retries any failure"


def _why_code_is_final(warning: JobWarning, record: AnyRecord) -> str:
    """``run`` of 0.6.0 listed exit codes itself, and set `restart_crashes` with them."""
    spelling = spelling_of(record)
    if warning["fields"].get("rule") == "own_error":
        return f"the program itself failed; {_any_failure(record)}"
    if record.get("restart_crashes", True):
        return "this exit code is final"
    return f"{spelling.option('--no-retry-on')} lists its exit code"
