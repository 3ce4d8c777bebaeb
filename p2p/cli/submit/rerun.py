"""``rerun``: submits an earlier job again, with the changes that the options of ``submit`` describe."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Annotated, Any

import typer
import typer.core

from coordination.http.connection import new_key
from coordination.jobs import provenance
from coordination.jobs.grids import names_in
from coordination.jobs.received import as_record, as_submitted
from coordination.jobs.values import choices, images
from coordination.jobs.values.file_names import CALLS, temporary_name
from p2p.cli import job_specs
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, with_options
from p2p.cli.client import CliClient
from p2p.cli.complete import a_job
from p2p.cli.job_numbers import short_id
from p2p.cli.job_specs import Spec
from p2p.cli.output.terminal import say
from p2p.cli.submit import command as submitting
from p2p.cli.submit import job_body, submission
from p2p.jobfile import job_settings, job_start
from p2p.jobfile.job_settings import JobSettings, only_fields
from p2p.system.errors import CliError, CommandFailed, Usage
from p2p.transfer.sending import git_state

app = typer.Typer()
Id = Annotated[str, argument("ID", "Job, array or run (ARRAY.INDEX) to run again.", a_job)]


class _Command(typer.core.TyperCommand):
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Requires ``--`` before a command, because a second id would otherwise be run as a program."""
        after = args[args.index("--") + 1 :] if "--" in args else []
        rest: list[str] = super().parse_args(ctx, args)
        words = list(ctx.params.get("command") or ())
        if len(words) > len(after) and not ctx.resilient_parsing:
            raise Usage(f"unexpected argument {words[0][:80]!r}", "rerun takes one id, and a new command after --")
        return rest


@command(app, "rerun", cls=_Command)
@with_options(parameter for parameter in submitting.parameters() if parameter.name != "file")
def rerun(call: Invocation, id: Id, **options: Any) -> CommandResult:
    """Submit a job again with the same code and input versions, and print the new id. Options change the new job.

    An option that is not given keeps its value from the earlier job, so the defaults shown here do not apply.
    Options such as --env, --param, --grid, --input, --label and --output add to the earlier values, and replace those
    of the same name. Other options replace the earlier value, and so does a command after --. For a Slurm script, the
    words after -- replace its arguments. --working-dir uploads new code.

    An array or grid is submitted again as a whole. ARRAY.INDEX submits only that run. Samples keep their seed.
    A job with components is submitted with all of them. A new command is that of the first.
    The new job runs even if the earlier one had --cache, and replaces the cached result if it is otherwise unchanged
    and completes. --input NAME selects the newest version. To remove a value, edit the output of `p2pctl job --spec`.

    The cluster has the code only if the job was submitted with --working-dir. Otherwise the new job runs whatever is in
    its directory now. To continue a failed job from its checkpoint, use `p2pctl retry`.
    """
    flags, seconds = job_body.settings_of_options(options), submitting.time_to_wait(options)
    client = call.client()
    earlier, *parts = job_specs.with_components(client, job_specs.read(client, id))
    if "best" in flags.fields:
        flags.fields.setdefault(
            "from", {path: {"job": old["job"]} for path, old in earlier.body.get("from", {}).items()}
        )
    job_body.resolve(client, flags.fields)
    changes = changes_of(client, earlier.body, flags.fields, yes=options["yes"])
    body, *others = (_again(spec, changes, flags) for spec in (earlier, *parts))
    _check_params(earlier, changes, body, *others)
    with _function_arguments(client, earlier, body):
        ids, response = submitting.submit_one(
            client, body, flags.spelled, options["idempotency_key"] or new_key(), *others
        )
    if not response["created"] and not options["idempotency_key"] and "unique_key" in body:
        message = f"nothing was submitted, because the unfinished job {ids[0]} has the same unique key"
        raise CommandFailed(message, "wait for that job, or give another --unique-key")
    for warning in _differences(earlier, body, changes):
        say(warning)
    if "working_dir" in body and body.get("outputs") == ["."]:  # as from `p2pctl run`
        say(f"to follow it and get its files: p2pctl run --attach {short_id(as_record(response))}")
    if "." in earlier.id and response.get("count") == 1 and "array" not in changes:
        ids = [f"{ids[0]}.{body.get('array', 1)}"]
        response = as_submitted({"id": ids[0], "created": response["created"]})
    if not options["wait"]:
        return CommandResult(response, ids)
    return submitting.wait_for(call, client, ids, response, seconds, has_array="count" in response)


def _again(earlier: Spec, changes: JsonObject, flags: JobSettings) -> JsonObject:
    if job_settings.is_other_component(earlier.body):
        changes = job_settings.of_other_components(changes)
        if "cwd" not in flags.fields and "working_dir" in earlier.body.keys() & changes.keys():
            changes["cwd"] = earlier.body.get("cwd")  # it keeps its own place in a new upload
    body = changed(earlier.body, changes, flags) | {"rerun_of": earlier.id}
    if "cache" not in changes:  # the earlier job would be reused instead of run again
        body.pop("cache", None)
    check_complete(earlier, body, changes)
    if "working_dir" not in body:
        body.pop("git", None)
        git_state.add_to([body])
    return body


def changed(earlier: JsonObject, changes: JsonObject, flags: JobSettings) -> JsonObject:
    """The body after the `changes_of` these flags. New dependencies take the place of the earlier ones, which may have
    failed. Raises Usage."""
    kept = {name: value for name, value in earlier.items() if name != "depends_on" or name not in changes}
    no_cwd = {"cwd": None} if "no-cwd" in flags.fields else {}
    return only_fields(JobSettings(kept).changed_by(JobSettings(changes, flags.spelled)).fields | no_cwd)


def changes_of(client: CliClient, old: JsonObject, given: JsonObject, *, yes: bool) -> JsonObject:
    """The fields that the settings of the flags change. Uploads a new working directory."""
    words, cwd, no_cwd = _command(old, given), given.get("cwd"), "no-cwd" in given
    fields, was_uploaded = dict(given), "working_dir" in old
    if "outputs" in fields:
        fields.setdefault("image_mode", old.get("image_mode"))  # it decides what an absolute path means
    if "working_dir" in fields:
        if was_uploaded and cwd is None and not no_cwd:
            fields["cwd"] = old.get("cwd", ".")
        changes = job_body.with_folder(client, fields, words or old.get("command", []), yes=yes, earlier=old)
        return {"cwd": None} | {name: value for name, value in changes.items() if words or name != "command"}
    if no_cwd or (cwd is not None and not was_uploaded):
        fields["cwd"] = submission.folder_of(cwd, no_cwd=no_cwd, has_command=True)
    elif cwd is None and not was_uploaded:
        fields["cwd"] = old.get("cwd")  # an absolute --output is made relative to it
    changes = job_body.job_of(fields, words)
    return {name: value for name, value in changes.items() if cwd is not None or name != "cwd"}


def _command(old: JsonObject, given: JsonObject) -> list[str]:
    """The new command, or nothing if it stays. The launcher of --cluster or --torchrun counts as an option."""
    words, before = given.get("command", []), old.get("command", [])
    launcher = job_start.launcher_of(before)
    if not any(map(given.get, ("cluster", "torchrun", "nproc-per-node"))):
        return [*launcher, *words] if words else []
    if "slurm" in old:
        raise Usage("a Slurm script cannot be run with --cluster or --torchrun")
    keeps_torchrun = "cluster" not in given and launcher[1:2] == ["torchrun"]
    return job_start.under_engine(words or before, {"torchrun": keeps_torchrun} | given)


def check_complete(earlier: Spec, body: JsonObject, changes: JsonObject) -> None:
    """Raises Failed if the new job needs something of the earlier one that is deleted or private."""

    def is_needed(part: str) -> bool:
        field, _, key = part.partition(".")
        return key in body.get(field, {}) and key not in changes.get(field, {}) if key else field not in changes

    for part, reason in earlier.deleted.items():
        field, _, path = part.partition(".")
        if is_needed(part) and not earlier.body.get("inputs", {}).get(path, "").startswith(CALLS):
            flag = {"inputs": f"--input NAME:{path}", "from": f"--from JOB:{path}"}.get(field, "--working-dir DIR")
            raise CommandFailed(
                f"{earlier.id} cannot be run again, because {reason}", f"give a replacement with {flag}"
            )
    if private := list(filter(is_needed, earlier.hidden)):
        files = [part for part in private if part.startswith("env_files.")]
        remedies = ["give your own values, as in --env NAME=VALUE"] if files != private else []
        remedies += ["upload your own copy of the folder with --working-dir DIR"] if files else []
        named = [part.replace("env_files.", "the file ", 1) if part in files else part for part in private]
        hint = ", and ".join(remedies) if "slurm" not in private else ""
        raise CommandFailed(f"only the owner of {earlier.id} may read {', '.join(named)}", hint)


def _check_params(earlier: Spec, changes: JsonObject, *bodies: JsonObject) -> None:
    """A param without a placeholder is only a label, which is a mistake unless something else changes too."""
    first, *others = (_unused_params(body, changes) for body in bodies)
    for name in (name for name in first if all(name in unused for unused in others)):
        problem = f"--param: the command of {earlier.id} has no {{{name}}}"
        if len(changes) == 1 or (name not in earlier.body.get("params", {}) and "command" not in changes):
            raise Usage(problem, f"give the command again after --, with {{{name}}} in it")
        say(f"{problem}, so the param only labels the job")


def _unused_params(body: JsonObject, changes: JsonObject) -> list[str]:
    """The params among the changes that do not affect the changed `body`. The leader checks those of a kind."""
    if "command" not in body:
        return []
    grid = body.get("grid") or [{}]
    used = names_in(" ".join([*body["command"], *body.get("outputs", ()), *body.get("resume_with", ())]))
    used |= set(grid[0] if isinstance(grid, list) else grid)
    return [name for name in changes.get("params", ()) if name not in used]


@contextmanager
def _function_arguments(client: CliClient, earlier: Spec, body: JsonObject) -> Iterator[None]:
    """Gives the stored arguments of a function call their temporary name again."""
    inputs = body.get("inputs", {})
    path = next(
        (path for path in inputs if f"inputs.{path}" in earlier.deleted and inputs[path].startswith(CALLS)), None
    )
    if path is None:
        yield
        return
    from p2p.cli import transfers
    from p2p.transfer.download import fetch_tree

    with transfers.errors():
        tree = fetch_tree(earlier.input_roots[path], [client.address()])
    name = inputs[path] = temporary_name(new_key())
    client.post_once(
        "/files", {"name": name, "root": tree.root, "size": tree.size, "files": tree.files, "kind": "calls"}
    )
    try:
        yield
    finally:
        with suppress(CliError):  # this must not replace the outcome of the submission
            client.delete(f"/files/{name}")


def _differences(earlier: Spec, body: JsonObject, changes: JsonObject) -> Iterator[str]:
    """Warnings about the ways in which the new job may differ although no option says so."""
    if "working_dir" not in body and "cwd" in body and "cwd" not in changes:
        then, now = (compared.get("git") and provenance.in_words(compared["git"]) for compared in (earlier.body, body))
        state = f" (then {then}; now {now or 'unknown'})" if then and then != now else ""
        yield f"{earlier.id} ran in {body['cwd']} on its node's disk, so the code may differ{state}"
    for path, name in body.get("inputs", {}).items():
        if "://" in name and path not in changes.get("inputs", {}):
            yield f"the input {path} is a URL, so its content may differ"
        elif choices.is_late(name) and "=" not in name and path not in changes.get("inputs", {}):
            yield f"the input {path} is {name}, which is chosen when the job starts, so it may differ"
    if "image" in body and "image" not in changes and not images.is_pinned(image := body["image"]):
        same = f"; for the same one: --image {images.with_digest(image, earlier.image_digest)}"
        yield f"the tag {image} is resolved again, so the image may differ{same * bool(earlier.image_digest)}"
    if "." in earlier.id and "array" in body and "array" not in changes and "slurm" not in body:
        yield "the new job has the same index, but P2P_ARRAY_SIZE is 1"
