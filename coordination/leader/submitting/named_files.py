"""The part of a submission that concerns named files: params in their names, and the versions of inputs.

A plain name is pinned here. The other forms (`coordination.jobs.values.choices`) are only checked, and
`coordination.queue.versions.choosing` chooses them when the job starts.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from coordination.errors import InvalidInput
from coordination.job_warnings import MOST_NAMED
from coordination.jobs.job import JobSpec
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.lane import beside_files
from coordination.jobs.records import Input
from coordination.jobs.series import SeriesMark, Submitter
from coordination.jobs.values import choices, file_times, name_params
from coordination.jobs.values.choices import VersionChoice
from coordination.jobs.values.file_names import split_version
from coordination.leader.submitting.publishers import FuturePublishers
from coordination.queue import origins, specs
from coordination.queue.commands import NewJob
from coordination.reads.files.names import NameVersion
from coordination.reads.reader import QueueReader

LARGE_BYTES = 64 << 20  # from this size, a job prefers nodes that already have the input
SEARCHED_VERSIONS = 1_000  # for a promoted one, because every submission pays for the search
SAMPLED_VERSIONS = 16  # of a window; a job prefers the node that has most of them


class Unchosen(NamedTuple):
    """An input that is chosen later. Placement prefers the nodes that have these trees."""

    preferred: frozenset[str]


Found = NameVersion | Unchosen  # what an input stands for at the submission


def with_params(spec: JobSpec, kind: Kind) -> JobSpec:
    """The job with its params filled into the names that it reads and publishes. What it follows is among its inputs
    too, because it starts as one. Raises InvalidInput."""
    changes: dict[str, Any] = {}
    field = "inputs"
    try:
        if any(map(name_params.params_in, spec.inputs.values())):
            changes[field] = name_params.filled_inputs(spec.inputs, kind.param_texts(spec.params))
        field = "follow"
        if spec.follow:
            changes[field] = name_params.filled_inputs(spec.follow, kind.param_texts(spec.params))
            changes["inputs"] = changes.get("inputs", spec.inputs) | changes[field]
            for text in changes[field].values():
                choices.check_followed(text)
        field = "publish"
        if spec.publish is not None and name_params.params_in(spec.publish):
            changes[field] = name_params.filled_name(spec.publish, kind.param_texts(spec.params))
    except ValueError as error:
        raise InvalidInput(field, str(error)) from None
    filled = spec.model_copy(update=changes) if changes else spec
    if filled.cache and (late := next(filter(choices.is_late, filled.inputs.values()), None)):
        raise InvalidInput("cache", f"cannot know {late[:80]!r} before the job starts; give a plain name or a number")
    return filled


def about_rerun(spec: JobSpec, kind: Kind) -> list[str]:
    """A rerun keeps the names of its original, even if a param that they were made from has changed."""
    if spec.rerun_of is None or not kind.params_of_names or kind.lends_only_defaults(vars(spec)):
        return []
    with suppress(InvalidInput):
        of_kind = with_params(
            spec.model_copy(update={"inputs": kind.inputs, "follow": kind.follow, "publish": kind.publish}), kind
        )
        if kept := sorted(_names(spec) - _names(of_kind)) if _names(of_kind) - _names(spec) else []:
            return [f"params: they do not change the names in a rerun, which keeps {', '.join(kept[:MOST_NAMED])}"]
    return []


def _names(spec: JobSpec) -> set[str]:
    texts = (*spec.inputs.values(), spec.publish or "")
    return {text.partition("@")[0] for text in texts if text and "://" not in text}


def mark_of(spec: JobSpec, name: str, kind: Kind, by: Submitter) -> SeriesMark | None:
    """The job's place in a series of its kind `name`, if it needs one. Raises InvalidInput."""
    if (name == "command" and kind.populate is None and kind.keep is None) or kind.lends_only_defaults(vars(spec)):
        by = "user"  # such jobs have nothing in common
    unused = [text for text in spec.inputs.values() if _is_unchosen_new(text)]
    if unused and not kind.trigger:
        problem = f"{unused[0][:80]!r} is what a kind has not used yet, so it needs a kind with populate.after"
        raise InvalidInput("inputs", problem)
    if by == "user" and not unused:
        return None
    series = kind.series(name, spec.params)
    mark = SeriesMark(key=series.key, params=dict(series.params), by=by)
    if by == "populator" and kind.trigger:
        mark["after"] = kind.trigger_of(series)
    return mark


def _is_unchosen_new(text: str) -> bool:
    choice = choices.parse(text)
    return choice is not None and choice.form == choices.NEW and choice.versions is None


def look_up(
    named: Mapping[str, str],
    now_ms: int,
    kinds: Kinds,
    expected: Collection[str],
    reader: QueueReader,
    awaited: Collection[str] = (),
) -> tuple[dict[str, Found], list[str]]:
    """Looks up inputs as they were written, each of which maps to its field. The `expected` names need no other
    publisher, and a service waits for the `awaited` inputs. Also returns warnings. Raises InvalidInput."""
    found: dict[str, Found] = {}
    warnings = []
    publishers = FuturePublishers(kinds, expected, reader)
    for text, field in named.items():
        if (choice := choices.parse(text)) is not None:
            found[text] = Unchosen(_preferred(reader, choice, now_ms, field))
            if choice.versions is None and reader.files.find(choice.name, 0) is None:
                if not (publishers.exist_for(choice.name) or _is_inbox(choice, kinds)):
                    problem = f"there are no files {choice.name!r}, and nothing publishes that name"
                    raise InvalidInput(field, f"{problem}; p2pctl files lists the names")
                outcome = "the service waits for them" if text in awaited else "the job may get an empty folder"
                warnings.append(f"{field}: there are no files {choice.name!r} yet, so {outcome}")
        elif (version := reader.files.find(*split_version(text))) is not None:
            found[text] = version
            warnings += about_promotion(reader, text, version, field)
        else:
            raise InvalidInput(field, f"there are no files {text!r}; p2pctl files lists them")
    return found, warnings[:MOST_NAMED]


def _is_inbox(choice: VersionChoice, kinds: Kinds) -> bool:
    """Whether a kind reads this name through ``@new``. A definition may leave it to users to upload its versions."""
    if choice.form != choices.NEW:
        return False
    return any(f"{choice.name}@{choices.NEW}" in kind.inputs.values() for kind in kinds.by_name.values())


def about_promotion(reader: QueueReader, text: str, version: NameVersion, field: str) -> list[str]:
    """A warning if the input `text` is a plain name, and its newest `version` is not the promoted one."""
    if "@" in text:
        return []
    promoted = reader.files.newest_with_tag(text, choices.PROMOTED, version.version - SEARCHED_VERSIONS)
    if promoted in (None, version.version):
        return []
    return [
        f"{field}: {text} is its newest version, {version.version}, and not the promoted version {promoted}; "
        f"write {text}@{choices.PROMOTED} or {text}@{choices.LATEST} to choose"
    ]


def _preferred(reader: QueueReader, choice: VersionChoice, now_ms: int, field: str) -> frozenset[str]:
    """Some of the trees that the job would get now. No node is likely to have those of ``@new``."""
    if choice.versions is not None:
        if deleted := reader.files.deleted_among(choice.name, choice.versions):
            raise InvalidInput(field, deleted)
        numbers = [number for first, last in choices.ranges_of(choice.versions) for number in range(first, last + 1)]
    elif choice.form == choices.NEW:
        numbers = []
    else:
        numbers = reader.files.select(choice.name, choice.form, now_ms)
    if not numbers and choices.is_tag(choice.form):
        hint = f"p2pctl files show {choice.name} lists the tags"
        raise InvalidInput(field, f"no version of {choice.name!r} has the tag {choice.form!r}; {hint}")
    sample = numbers[:: len(numbers) // SAMPLED_VERSIONS + 1]
    versions = filter(None, (reader.files.find(choice.name, number) for number in sample))
    return frozenset(found.root for found in versions if choices.is_window(choice.form) or found.size >= LARGE_BYTES)


def with_inputs(
    job: NewJob,
    inputs: Mapping[str, str],
    files: Mapping[str, Found],
    awaited: Mapping[str, Any],
    *,
    is_triggered: bool,
    publishes: str,
) -> NewJob:
    """Pins the job's plain inputs to their current versions, so that every attempt finds the same files. Those that
    are `awaited` from a dependency are pinned when it has finished."""
    carried: dict[str, Any] = {}
    preferred: set[str] = set()
    untrusted = []
    for path, text in inputs.items():
        if path in awaited:
            carried[path] = awaited[path]
        elif "://" in text:
            carried[path] = {"url": text}
        elif isinstance(found := files.get(text), Unchosen):
            carried[path] = _unchosen(text)
            preferred |= found.preferred
        elif found is not None:
            carried[path] = _pinned(found, was_newest="@" not in text and (is_triggered or text == publishes))
            preferred |= {found.root} if found.size >= LARGE_BYTES else set()
            untrusted += [path] if origins.TAG in found.tags.split() else []
    roots = [given["root"] for given in carried.values() if "root" in given] + file_times.roots_of(carried.values())
    requires = beside_files(job.requires, preferred) if preferred else job.requires
    spec = job.spec[:-1] + b',"inputs":' + json.dumps(carried, separators=(",", ":")).encode() + b"}"
    if untrusted:
        spec = specs.changed(spec, {origins.INPUT: untrusted[0]})
    return job._replace(requires=requires, spec=spec, files=tuple(dict.fromkeys((*job.files, *roots))))


def _pinned(version: NameVersion, *, was_newest: bool) -> Input:
    pinned = version.as_input()
    return pinned | {"was_newest": True} if was_newest else pinned


def _unchosen(text: str) -> dict[str, Any]:
    choice = choices.parse(text)
    assert choice is not None
    stored = {"name": choice.name, "version": 0, "choice": choice.form}
    return stored if choice.versions is None else stored | {"versions": choice.versions}
