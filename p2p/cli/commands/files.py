"""``files``: manages named, versioned files."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Annotated
from urllib.parse import quote, urlencode

import typer

from coordination.jobs.values import choices
from coordination.jobs.values.file_names import split_version
from coordination.wording import count, few, files_of, size_of
from p2p.cli import transfers, versions
from p2p.cli.call import CommandResult, Invocation, JsonObject, argument, command, flag, listing, option
from p2p.cli.client import CliClient
from p2p.cli.commands.space import freed_lines, usage
from p2p.cli.complete import a_file
from p2p.cli.output.cluster import age
from p2p.cli.output.terminal import Table, plain, say
from p2p.system.errors import Usage
from p2p.transfer.fetching.fetch_log import NAME_PREFIX
from p2p.transfer.fetching.landing import WantedTrees
from p2p.transfer.fetching.results import differing

app = typer.Typer(help="Manage named files that jobs use as inputs.")
PAGE = 1_000
MOST_COMPARED = 100  # versions that a folder of unknown origin is compared with
Name = Annotated[
    str,
    argument("NAME", "Name in the cluster, such as models/best, or one version of it, such as models/best@3.", a_file),
]
NameOrTag = Annotated[
    str, argument("NAME", "Name in the cluster, such as models/best, models/best@3 or models/best@TAG.", a_file)
]
AllowEmpty = Annotated[
    bool, flag("--allow-empty", "Accept that a trainer loses the last version that it continues from.")
]
NEWEST = ("latest", "newest")
_WINDOWS = re.compile(r"[A-Za-z]:[\\/]|.*\\")


@listing(app)
def files(call: Invocation) -> CommandResult:
    """List named files with their newest version, size and the nodes that store them."""
    return list_them(call)


@command(app, "list")
def list_them(
    call: Invocation,
    prefix: Annotated[str, argument("PREFIX", "List only names with this prefix.", a_file)] = "",
) -> CommandResult:
    """List named files with their newest version, size and the nodes that store them."""
    prefix = prefix.removeprefix("./")
    client, found, after = call.client(), list[JsonObject](), ""
    while True:
        response = client.read(f"/files?{urlencode({'prefix': prefix, 'after': after, 'limit': PAGE})}")
        found += response["files"]
        if len(response["files"]) < PAGE:
            break
        after = found[-1]["name"]
    if found:
        return CommandResult({**response, "files": found}, [_table(found)])
    hint = (
        f"no name starts with {prefix!r}: p2pctl files"
        if prefix
        else "there are no files: p2pctl files put FOLDER NAME"
    )
    return CommandResult(response, [hint])


def _table(found: list[JsonObject]) -> Table:
    now = time.time()
    rows = [
        (
            version["name"],
            str(version["version"]),
            version["kind"],
            f"{version['files']:,}",
            size_of(version["size"]),
            age(now - version["created_at"]),
            " ".join(version["tags"]) or "-",
            version.get("user") or "-",
            _nodes(version),
        )
        for version in found
    ]
    head = ("NAME", "VERSION", "KIND", "FILES", "SIZE", "AGE", "TAGS", "USER", "ON")
    table = Table(head, rows, wide=("NAME", "TAGS", "ON"), spare=("TAGS", "KIND", "AGE"))
    return table if any(version.get("user") for version in found) else table.without({"USER"})


def _nodes(version: JsonObject) -> str:
    return ", ".join(version["nodes"]) or version.get("missing", "no node")


@command(app, "missing")
def missing(call: Invocation) -> CommandResult:
    """List outputs, logs, inputs and named files that are lost or whose nodes are down.

    Exits with 1 while the list may be incomplete, which is the case shortly after an election.
    """
    return missing_answer(call.client().read("/missing-files"))


def missing_answer(response: JsonObject) -> CommandResult:
    rows = [(loss["kind"], loss["id"], loss["message"]) for loss in response["missing"]]
    tables = [Table(("KIND", "OF", "STATE"), rows, wide=("OF", "STATE"))] if rows else []
    if not response["complete"]:
        return CommandResult(
            response, [*tables, "the leader is new and has not checked all files yet: try again soon"], 1
        )
    return CommandResult(response, tables or ["no files are missing"])


command(app, "usage")(usage)


@command(app, "show")
def show(
    call: Invocation,
    name: NameOrTag,
    limit: Annotated[int, option("--limit", "N", "Maximum number of rows (0: no limit).", min=0)] = 100,
) -> CommandResult:
    """Show the newest versions of a name, with their sizes, tags and nodes, and the job and versions that made each."""
    client = call.client()
    response = _one_version(client, name) if "@" in name else versions.read_newest(client, read_name(name)[0], limit)
    rows = [
        (
            f"{version['name']}@{version['version']}",
            version["kind"],
            f"{version['files']:,}",
            size_of(version["size"]),
            age(time.time() - version["created_at"]),
            _marks(version),
            {0: "-", -1: "all"}.get(version["copies"], str(version["copies"])),
            _nodes(version),
            version["made_by"]["job"] if "made_by" in version else "-",
            str(version.get("made_by", {}).get("definition_version", "-")),
            _made_from(version),
        )
        for version in response["versions"]
    ]
    head = ("VERSION", "KIND", "FILES", "SIZE", "AGE", "TAGS", "COPIES", "ON", "JOB", "DEFINITION", "FROM")
    table = Table(head, rows, wide=("TAGS", "ON", "FROM"), spare=("KIND", "COPIES", "AGE"))
    makers = [version["made_by"] for version in response["versions"] if "made_by" in version]
    if not any("definition_version" in made_by for made_by in makers):
        table = table.without({"DEFINITION"})
    if response.get("cursor"):
        say(f"these are the newest {len(rows):,} versions; --limit N shows more, and --limit 0 shows all")
    if withdrawn := response.get("withdrawn"):
        say(f"{response['name']}@{withdrawn}: withdrawn; p2pctl files rollback to one of these restores it")
    return CommandResult(response, [table if makers else table.without({"JOB", "FROM"})])


def _marks(version: JsonObject) -> str:
    states = ["(pinned)"] * ("pinned" in version) + ["(withdrawn)"] * ("withdrawn_at" in version)
    return " ".join([*version["tags"], *states]) or "-"


def _made_from(version: JsonObject) -> str:
    """Such as ``games@51-2050, net@7``."""
    ingredients = version.get("made_by", {}).get("made_from", ())
    shown = (
        f"job {read['job']}" if "job" in read else f"{read['name']}@{read['versions']}"
        for read in ingredients
        if read.get("job") or read["versions"]
    )
    return ", ".join(shown) or "-"


@command(app, "put")
def put(
    call: Invocation,
    path: Annotated[Path, argument("PATH", "Local file or folder to upload.")],
    name: Name,
    kind: Annotated[
        str | None, option("--kind", "KIND", "Category of the content, such as model (default: data).")
    ] = None,
    tag: Annotated[list[str] | None, option("--tag", "WORD", "Tag for this version. Repeatable.")] = None,
    copies: Annotated[
        int | None, option("--copies", "N", "Number of replicas (default or 0: cluster setting, -1: all nodes).")
    ] = None,
    keep: Annotated[int, option("--keep", "N", "Number of versions to keep (0: all).")] = 0,
) -> CommandResult:
    """Upload a file or folder under a name, which jobs can use with --input NAME.

    The upload becomes the newest version of the name, unless it equals that version. Only content that the cluster does
    not have yet is sent. Credentials in a folder, such as .env and private keys, are left out unless its .p2pignore
    includes them.
    """
    if not path.exists():
        turned = "the path comes first: p2pctl files put PATH NAME" if Path(name).exists() else ""
        raise Usage(f"PATH: there is no {str(path)!r}", turned)
    name, tags = new_name(name), checked_tags(tag or [])
    client = call.client()
    with transfers.sending(client) as sender:
        upload = sender.send_named(path, copies=max(copies or 0, 0))
        times = sender.send_times(upload, copies=max(copies or 0, 0))
    tree, sent = upload.tree, upload.uploaded
    body = {"name": name, "root": tree.root, "size": tree.size, "files": tree.files, "tags": tags, "keep": keep}
    body |= {field: value for field, value in (("kind", kind), ("copies", copies)) if value is not None}
    body |= {"times": times} if times else {}
    response = client.post_once("/files", body)
    what = f"{files_of(tree.files)}, {size_of(tree.size)}"
    news = f"{size_of(sent)} sent" if response["created"] else "unchanged"
    return CommandResult(
        {**response, "root": tree.root, "sent": sent}, [f"{name}@{response['version']}: {what}, {news}"]
    )


@command(app, "get")
def get(
    call: Invocation,
    name: NameOrTag,
    target: Annotated[
        Path | None, argument("[PATH]", "Destination (default: a new file or folder in the current directory).")
    ] = None,
) -> CommandResult:
    """Download a named file or folder.

    A folder's contents go directly into PATH. If PATH has another version of the name, that version is replaced
    completely, which deletes the files that only it has. Files that you created or changed are never replaced or
    deleted. If one is in the way, nothing is changed, and the exit code is 1.
    """
    client = call.client()
    (found,) = _one_version(client, name)["versions"]
    last = found["name"].rpartition("/")[2]
    target = target or Path(last)
    wanted = WantedTrees(
        {0: found["root"]},
        target,
        found["created_at"],
        last,
        owner=NAME_PREFIX + found["name"],
        keeps_modes=True,
        times={0: found["times"]} if "times" in found else {},
        versions=partial(_roots, client, found, target),
    )
    landed = transfers.fetch(client, wanted)
    which = f"{found['name']}@{found['version']}"
    data = {**found, "path": str(landed.path), "new_files": landed.files, "deleted_files": landed.deleted}
    data["differing"] = list(landed.differing)
    if landed.differing:
        say(f"nothing was changed, because these differ from {which} and may be yours: {differing(landed)}")
        say("move them away, or choose another destination")
        return CommandResult(data, (), 1)
    what = f"{files_of(landed.files)}, {size_of(landed.size)}" if landed.is_new else "there already"
    deleted = f", {landed.deleted:,} deleted" if landed.deleted else ""
    return CommandResult(data, [f"{plain(landed.path)}: {which}, {what}{deleted}"])


def _roots(client: CliClient, wanted: JsonObject, target: Path) -> list[str]:
    """The roots of this version and of the others that `target` may hold: those from when it last changed, or now."""
    if target.is_dir() and not any(target.iterdir()):
        return []
    times = target.lstat().st_mtime, time.time()
    nearby = versions.newest_and_around(client, wanted["name"], times[0], MOST_COMPARED)
    nearby.sort(key=lambda version: min(abs(version["created_at"] - at) for at in times))
    return list(dict.fromkeys(version["root"] for version in (wanted, *nearby)))[:MOST_COMPARED]


def _one_version(client: CliClient, text: str) -> JsonObject:
    """A listing of only the version that NAME, NAME@VERSION or NAME@TAG selects. Raises Usage."""
    name, at, form = text.partition("@")
    try:
        wanted = choices.parse_single(read_name(name)[0] + at + form)
    except ValueError as error:
        raise Usage(f"NAME: {error}", "list the names with p2pctl files") from None
    try:
        return versions.read_one(client, wanted)
    except LookupError as error:
        raise Usage(f"NAME: {error}", f"list the tags with p2pctl files show {wanted.name}") from None


@command(app, "drop")
def drop(
    call: Invocation,
    name: Name,
    alone: Annotated[bool, flag("--alone", "Drop only this version, even if others descend from it.")] = False,
    allow_empty: AllowEmpty = False,
) -> CommandResult:
    """Drop a name, or one version of it, and free its space unless a job or another name needs the content.

    This cannot be undone. To take back a bad version with all that came from it, use files rollback.
    """
    client = call.client()
    base, version, wants_newest = read_name(name)
    if wants_newest:
        version = _one_version(client, name)["versions"][0]["version"]
    path = f"/files/{quote(f'{base}@{version}' if version else base)}"
    response = client.delete(path + _query(alone=alone, allow_empty=allow_empty))
    which = f"version {version}" if version else count(response["dropped"], "version")
    action = f"dropped {which} of {response['name']}"
    lines = freed_lines(action, response)
    if needed := response["still_needed"]:
        subject = "1 version still takes" if needed == 1 else f"{needed} versions still take"
        lines.append(f"{subject} space, because a job or another name needs the content; see p2pctl files usage")
    if descendants := response.get("made_from_it"):
        lines.append(f"these were made from it, and stay: {', '.join(descendants)}")
    return CommandResult(response, lines)


@command(app, "rollback")
def roll_back(
    call: Invocation,
    name: Annotated[
        str, argument("NAME@VERSION", "The last good version, such as models/best@3 or models/best@TAG.", a_file)
    ],
    dry_run: Annotated[bool, flag("--dry-run", "Only show what would change.")] = False,
    allow_empty: AllowEmpty = False,
) -> CommandResult:
    """Make an earlier version the newest again, and take back all that came from the later ones.

    The later versions and their descendants are withdrawn, and the jobs that read one of them are cancelled. Withdrawn
    versions stay for a day, and a roll-back to one of them restores it.
    """
    if not name.partition("@")[2]:
        raise Usage(
            f"give the version to return to, as in {name.rstrip('@')}@3",
            f"p2pctl files show {name.rstrip('@')} lists them",
        )
    client = call.client()
    base, at, form = name.partition("@")
    base, version, _ = read_name(base if choices.is_late(name) else name)
    version = version or _one_version(client, base + at + form)["versions"][0]["version"]
    path = f"/files/{quote(base)}/rollback{_query(dry_run=dry_run, allow_empty=allow_empty)}"
    plan = client.post_once(path, {"version": version})
    return CommandResult(plan, list(_about_roll_back(plan)))


def _about_roll_back(plan: JsonObject) -> Iterator[str]:
    target = f"{plan['name']}@{plan['version']}"
    yield f"dry run; {target} would be the newest version" if plan["dry_run"] else f"{target} is the newest version"
    cancelled = plan["cancelled"] and f"{count(plan['cancelled_count'], 'job')}, such as {plan['cancelled'][0]}"
    lists = {
        "withdrawn": ", ".join(plan["withdrawn"]),
        "restored": ", ".join(plan["restored"]),
        "left without a version": few(plan["emptied"]),
        "cancelled": few(plan["cancelled"]) if plan["cancelled_count"] == len(plan["cancelled"]) else cancelled,
        "services that restart": few(plan["restarted"]),
        "sources of the withdrawn versions, which stay": ", ".join(plan["surviving_sources"]),
        "descendants that stay, because they belong to others": ", ".join(plan["versions_of_others"]),
        "jobs of others, which keep running but publish nothing": few(plan["jobs_of_others"]),
    }
    yield from (f"{label}: {items}" for label, items in lists.items() if items)
    for reader in plan["rewound"]:
        missing = f", but will not get {reader['name']}@{reader['missing']}" if reader["missing"] else ""
        start = (
            f"after {reader['name']}@{reader['used']}"
            if reader["used"]
            else f"from the oldest version of {reader['name']}"
        )
        yield f"{reader['series']} continues {start}{missing}"


@command(app, "tag")
def tag_version(
    call: Invocation,
    name: NameOrTag,
    tags: Annotated[list[str], argument("TAG...", "Words such as promoted.")],
    undo: Annotated[bool, flag("--undo", "Remove the tags.")] = False,
) -> CommandResult:
    """Tag a version. NAME@TAG is the newest version with that tag, and a kind's keep deletes none that has one."""
    return _mark(call, name, {"remove": tags} if undo else {"add": checked_tags(tags)})


@command(app, "keep")
def keep_version(
    call: Invocation, name: NameOrTag, undo: Annotated[bool, flag("--undo", "Remove the pin.")] = False
) -> CommandResult:
    """Pin a version, so that it is never deleted automatically."""
    return _mark(call, name, {"pinned": not undo})


def _mark(call: Invocation, name: str, changes: JsonObject) -> CommandResult:
    client = call.client()
    (found,) = _one_version(client, name)["versions"]
    which = f"{found['name']}@{found['version']}"
    response = client.post_state(f"/files/{quote(which)}/tags", changes)
    lines = [f"{which}: {_marks(response['version'])}"]
    for tag in changes.get("add", ()):
        (newest,) = (
            _one_version(client, f"{found['name']}@{tag}")["versions"] if "withdrawn_at" not in found else [found]
        )
        if newest["version"] > found["version"]:
            remedy = f"p2pctl files tag {found['name']}@{newest['version']} {tag} --undo"
            lines.append(
                f"{found['name']}@{tag} still means the newer version {newest['version']}, until you run {remedy}"
            )
    return CommandResult(response, lines)


def checked_tags(tags: list[str]) -> list[str]:
    """Raises Usage."""
    try:
        return [*map(choices.check_tag, tags)]
    except ValueError as error:
        raise Usage(str(error)) from None


def _query(**flags: bool) -> str:
    given = urlencode({name: 1 for name, is_set in flags.items() if is_set})
    return given and f"?{given}"


def read_name(text: str) -> tuple[str, int, bool]:
    """Parse a name as users type it: with extra slashes, ``@v3`` or ``@latest``. Return (name, version or 0, whether
    ``@latest`` or ``@newest`` was given). Raises Usage."""
    name, at, version = text.partition("@")
    if _WINDOWS.match(name):
        raise Usage(f"NAME: {text!r} is a Windows path", "use a cluster-wide name, such as data/images")
    if name.startswith(("/", "~")) or ".." in name.split("/"):
        raise Usage(f"NAME: {text!r} is a local path", "use a cluster-wide name, such as data/images")
    name = "/".join(step for step in name.split("/") if step not in ("", "."))
    wants_newest = version.lower() in NEWEST
    try:
        return *split_version(name if wants_newest else name + at + version), wants_newest
    except ValueError as error:
        raise Usage(f"NAME: {error}", "list the names with p2pctl files") from None


def new_name(text: str) -> str:
    """Parse the name for an upload, which must not have a version. Raises Usage."""
    name, version, wants_newest = read_name(text)
    if version or wants_newest:
        raise Usage(
            f"NAME: {text!r} has a version, but versions are assigned automatically", f"p2pctl files put PATH {name}"
        )
    return name
