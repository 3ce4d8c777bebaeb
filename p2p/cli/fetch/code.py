"""``fetch --code``: downloads the working directory that a job was submitted with."""

from __future__ import annotations

from pathlib import Path

from coordination.jobs import provenance
from coordination.wording import files_of, size_of
from p2p.cli import job_specs, transfers
from p2p.cli.call import CommandResult
from p2p.cli.client import CliClient
from p2p.cli.fetch.report import check_destination
from p2p.cli.output import terminal
from p2p.cli.output.terminal import say
from p2p.system.errors import CommandFailed
from p2p.transfer.fetching.landing import WantedTrees
from p2p.transfer.fetching.results import differing
from p2p.transfer.fetching.selection import PathSelection


def fetch_code(
    client: CliClient, id: str, folder: Path | None, selection: PathSelection, *, overwrite: bool
) -> CommandResult:
    """Raises CliError."""
    spec = job_specs.read(client, id)
    root, git = spec.body.get("working_dir"), spec.body.get("git")
    if root is None:
        hint = f"it was submitted from {provenance.in_words(git)}" if git else ""
        raise CommandFailed(
            f"the cluster does not have the code of {id}, which was submitted without --working-dir", hint
        )
    if "working_dir" in spec.deleted:
        raise CommandFailed(f"{id}: {spec.deleted['working_dir']}")
    folder = folder or Path(f"{id}-code")
    if not overwrite:
        check_destination(folder, id)
    wanted = WantedTrees(
        {0: root}, folder, owner=f"{id} code", selection=selection, overwrite=overwrite, keeps_modes=True
    )
    landed = transfers.fetch(client, wanted)
    warnings = [f"--{kind} {pattern} matches no file" for kind, pattern in selection.unmatched()]
    warnings += [
        f"{path} was a link to {to}, which was not uploaded" for path, to in spec.body.get("links", {}).items()
    ]
    warnings += [f"{path} is private, and is not part of the code" for path in spec.body.get("env_files", ())]
    if landed.differing:
        warnings.append(f"not overwritten without --overwrite, because it differs: {differing(landed)}")
    for warning in warnings:
        say(warning)
    what = f"{files_of(landed.files)}, {size_of(landed.size)}" if landed.is_new else "no new files"
    line = f"{landed.path}: the code of {id}, {what}" + (f"; {provenance.in_words(git)}" if git else "")
    data = {"id": id, "path": str(landed.path), "root": root, "git": git, "new_files": landed.files}
    return CommandResult(
        {**data, "differing": list(landed.differing)}, [terminal.plain(line)], int(bool(landed.differing))
    )
