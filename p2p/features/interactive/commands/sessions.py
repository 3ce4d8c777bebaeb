"""What ``shell``, ``notebook`` and ``srun --pty`` share: submitting an interactive job, waiting for its start, and
reporting its end."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Mapping, Sequence
from typing import Any, get_args

from coordination.http.connection import new_key
from coordination.jobs import outcome
from coordination.jobs.received import AnyRecord
from coordination.jobs.values.sources import is_in_place
from coordination.wording import files_of, size_of, span
from p2p.cli import follow
from p2p.cli.call import JsonObject
from p2p.cli.client import CliClient, ignoring
from p2p.cli.jobs.logs import WaitInterrupted
from p2p.cli.output import jobs as show_jobs
from p2p.cli.output.terminal import say
from p2p.cli.submit import command as submitting
from p2p.cli.submit import job_body, submission
from p2p.jobfile import job_start
from p2p.jobfile.job_settings import JobSettings
from p2p.system.errors import CliError, Usage
from p2p.transfer.sending import git_state

PROGRAM = "p2p-interactive"  # see `p2p.features.interactive.in_job.main`
EXPLAIN_SECONDS = 1.0  # before the reason for a wait is shown
FINISHED_MEANWHILE = 409
_SUBMIT = {parameter.name: parameter for parameter in submitting.parameters()}
OPTIONS = [parameter for parameter in _SUBMIT.values() if submitting.SHELL in get_args(parameter.annotation)]


def reject_options(options: Mapping[str, Any], id: str) -> None:
    """Raises Usage if an option describes a new job."""
    for name, value in options.items():
        if value != _SUBMIT[name].default and value != []:
            raise Usage(f"--{job_body.flag_of(name)}: applies to a new job, and {id} exists already")


def flags_of(client: CliClient, options: Mapping[str, Any]) -> JobSettings:
    """The settings of an interactive job with these options. Raises CliError."""
    flags = job_body.settings_of_options({**options, "interactive": True})
    job_body.resolve(client, flags.fields)
    return flags


def submit_new(client: CliClient, options: Mapping[str, Any], command: Sequence[str]) -> str:
    """Returns the id of a new job. Without a directory in the options, it gets an empty one whose files are kept."""
    flags = flags_of(client, options)
    fields = flags.fields
    if options["best"] is None and "from" in fields:  # the files of an earlier session are wanted however it ended
        fields["depends_on"] = [f"{source['job']}:ended" for source in fields["from"].values()]
    if "working_dir" in fields:
        body = job_body.with_folder(client, fields, command, yes=options["yes"])
    elif options["cwd"] is not None:
        cwd, mode = options["cwd"], options["image_mode"]
        fields["cwd"] = submission.folder_of(cwd, no_cwd=options["no_cwd"], has_command=True, image_mode=mode)
        body = job_body.job_of(fields, command)
        git_state.add_to([body])
    else:
        for name in filter(options.get, ("environment", "setup")):
            raise Usage(f"--{name}: requires --working-dir")
        if not (options["no_cwd"] or options["input"] or options["from_"]):
            say(
                "starting in an empty directory; --working-dir . uploads this one, and --cwd . uses it on a shared disk"
            )
        body = job_body.job_of(fields, command) | empty_folder(client)
    return submit(client, body, flags)


def empty_folder(client: CliClient) -> JsonObject:
    from p2p.cli.submit import working_folder

    with tempfile.TemporaryDirectory() as folder:
        sent = working_folder.WorkingFolder(job_start.find_working_dir(folder)).send(client, yes=True, with_times=False)
    return {"working_dir": sent["working_dir"]}


def submit(client: CliClient, body: JsonObject, flags: JobSettings) -> str:
    return submitting.submit_one(client, body, flags.spelled, new_key())[0][0]


def record_of(client: CliClient, id: str) -> AnyRecord:
    return follow.job_record(client, id, follow.Contact(say))


def mode_of(record: AnyRecord) -> str:
    """The first argument of `PROGRAM`, such as "shell". Empty if the job runs another program."""
    words = record.get("command") or []
    if not record.get("interactive"):
        return ""
    if record.get("slurm"):
        return "shell" if words[2:4] == [PROGRAM, "shell"] else ""
    return "".join(words[words.index(PROGRAM) + 1 :][:1]) if PROGRAM in words else ""


def wait_for_start(client: CliClient, id: str, *, is_new: bool) -> AnyRecord:
    """Returns the record once the job runs or has finished. Ctrl-C cancels a job that `is_new`."""
    began, shown = time.monotonic(), set[str]()
    try:
        while (record := record_of(client, id))["state"] != "running" and not outcome.is_over(record):
            why = show_jobs.why(record, time.time())
            kind = "".join(filter(str.isalpha, why))  # `due in 8 s` and `due in 7 s` are the same reason
            if kind not in shown and time.monotonic() - began > EXPLAIN_SECONDS:
                say(f"{id} is {record['state']}: {why}{' (Ctrl-C cancels it)' if is_new and not shown else ''}")
                shown.add(kind)
            time.sleep(follow.QUICK_LOOK_SECONDS if not shown else follow.LOOK_SECONDS / 4)
    except KeyboardInterrupt:
        if not is_new:
            raise
        raise cancelled(client, id) from None
    return record


def cancelled(client: CliClient, id: str) -> WaitInterrupted:
    """Cancels a job that was never used, and returns the error to raise."""
    try:
        client.post_once(f"/jobs/{id}/cancel", {"reason": "interrupted before it was used"})
    except CliError as error:
        return WaitInterrupted(f"interrupted, but {id} is not cancelled: {error.sentence}", f"run p2pctl cancel {id}")
    return WaitInterrupted(f"interrupted; {id} is cancelled")


def lifetime(record: AnyRecord) -> str:
    idle = record.get("idle_seconds")
    return f"stops after {span(idle)} without activity" if idle else "has no idle timeout"


def left_running(record: AnyRecord, command: str) -> str:
    id = record["id"]
    hints = f"To return: p2pctl jobs {command} {id}. To stop it: p2pctl cancel {id}"
    return f"{id} keeps running and {lifetime(record)}. {hints}"


def hint_at_gpu_indexes(record: AnyRecord) -> None:
    """A session is not run again with indexes, and its node does not see the errors of the commands typed in it."""
    if record["requires"].get("gpus") and record.get("cuda_devices") == "uuid":
        say("CUDA_VISIBLE_DEVICES has UUIDs; for DeepSpeed or older vLLM, start with --cuda-devices index")


def attach(client: CliClient, id: str, *, is_new: bool) -> int:
    """Waits for a shell's job, and joins its terminal. Returns the exit code."""
    from p2p.features.interactive.client import console

    record = wait_for_start(client, id, is_new=is_new)
    if not outcome.is_over(record):
        say(f"{id} runs on {record['worker']} and {lifetime(record)}. To detach, type Enter ~ .")
        hint_at_gpu_indexes(record)
        try:
            with ignoring(FINISHED_MEANWHILE):
                if console.attach(client, id).detached:
                    say(left_running(record, "shell"))
                    return 0
        except KeyboardInterrupt:
            raise WaitInterrupted(left_running(record, "shell")) from None
    return report_end(client, id)


def report_end(client: CliClient, id: str) -> int:
    """Waits until the job's files are stored, prints how it ended and how to get them, and returns its exit code."""
    try:
        record = follow.wait(client, id, follow.Contact(say))
    except KeyboardInterrupt:
        raise WaitInterrupted(f"{id} is still saving its files", f"download them later: p2pctl fetch {id}") from None
    lines = (outcome.sentence(record), *outcome.warning_lines(record), _files(record), _earlier_files(record))
    for line in filter(None, lines):
        say(line)
    return outcome.exit_code(record)


def _files(record: AnyRecord) -> str:
    fetch = f"p2pctl fetch {record['id']}"
    if saved := record["outputs"]:
        count, size = (sum(output[name] for output in saved) for name in ("files", "size"))
        return f"saved {files_of(count)} ({size_of(size)}). To download: {fetch}"
    if record["state"] == "cancelled" and record["started_at"] and record.get("working_dir"):
        return f"its node saves the files that were changed in it. To download: {fetch}"
    if (snapshot := record.get("snapshot")) and any(member["outputs"] for member in snapshot["members"]):
        return f"its last snapshot is {span(max(time.time() - snapshot['at'], 0))} old. To download: {fetch}"
    return ""


def _earlier_files(record: AnyRecord) -> str:
    """A job stores only its own changes, although it may have continued from others."""
    sources = [source["job"] for path, source in (record.get("from") or {}).items() if is_in_place(path)]
    if not sources:
        return ""
    fetches = "; ".join(f"p2pctl fetch {job}" for job in sources)
    return f"the files that it started with are stored in earlier jobs. To download them: {fetches}"
