"""The three ways to change the definition: applying a file, returning to the files, and reading a file again."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Annotated

from typing_extensions import TypedDict

from config.typed import join
from coordination.access.callers import CALLER
from coordination.errors import InvalidInput, OutcomeUnknown, Refused
from coordination.jobs import newer_keys
from coordination.jobs.kinds import Kinds
from coordination.jobs.values import choices
from coordination.jobs.values.file_names import split_version
from coordination.leader import older_voters
from coordination.leader.auto_submit.schedules import FILE, Scheduler
from coordination.leader.definitions import changes, checks
from coordination.leader.definitions.changes import DefinitionChange
from coordination.leader.definitions.flows import Flow
from coordination.leader.definitions.mistakes import Mistake, mistakes_in
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.submitting.named_files import about_promotion
from coordination.queue import commands as c
from coordination.queue.tables.definition import Applied
from coordination.reads.reader import QueueReader
from coordination.responses import says

log = logging.getLogger(__name__)


class DefinitionPlan(TypedDict):
    """The changes that a definition makes. Existing jobs are never changed."""

    version: Annotated[int, says("version of the applied definition that is now in force; 0: the leader's file")]
    dry_run: bool
    changes: list[DefinitionChange]
    warnings: list[str]


class Applier:
    """Used only on the event loop. `populator_warnings` says what would keep the populator from following the kinds."""

    def __init__(
        self, dispatcher: Dispatcher, scheduler: Scheduler, populator_warnings: Callable[[Kinds], list[str]]
    ) -> None:
        self._dispatcher = dispatcher
        self._definitions = dispatcher.definitions
        self._scheduler = scheduler
        self._populator_warnings = populator_warnings
        self._changing = asyncio.Lock()

    async def apply(self, kinds: Kinds, *, dry_run: bool) -> DefinitionPlan:
        """Applying the same file and folders again changes nothing. Raises InvalidInput, Refused and OutcomeUnknown."""
        async with self._changing:
            await self._catch_up()
            if self._dispatcher.level() < c.DEFINITIONS:
                raise Refused(503, "it is not known yet whether every voter supports definitions; nothing was done")
            if newer := next(newer_keys.in_definition(kinds), None):
                what = f"{join(*newer)} as it is written"
                older_voters.check_level(c.SERIES, what, self._dispatcher.level(), self._dispatcher.voters_below)
            kinds, about_folders = self._with_earlier_folders(kinds)
            plan = await self._plan(kinds, dry_run=dry_run, rejects_mistakes=newer is not None)
            plan["warnings"][:0] = about_folders
            earlier = self._definitions.applied
            if dry_run or (earlier is not None and earlier.text == kinds.text and not plan["changes"]):
                return plan
            version = plan["version"] + 1
            applied = Applied(version, self._dispatcher.now_ms(), CALLER.get().name, kinds.text, kinds.folders)
            await self._definitions.store(applied, kinds)
            await self._update_schedules()
            return {**plan, "version": version}

    async def return_to_files(self, *, dry_run: bool) -> DefinitionPlan:
        """Puts the leader's file in force as it is now. Raises InvalidInput, Refused and OutcomeUnknown."""
        async with self._changing:
            await self._catch_up()
            kinds = await asyncio.to_thread(Kinds.load, self._definitions.file)
            plan = await self._plan(kinds, dry_run=dry_run)
            plan["warnings"] += _missing_folders(kinds)
            if dry_run:
                return plan
            self._definitions.use_file(kinds)
            if self._definitions.applied is not None:
                await self._definitions.store(None, kinds)
            await self._update_schedules()
            return {**plan, "version": 0}

    async def read_file_again(self) -> list[str]:
        """On any node. Returns warnings, because the populator must restart even if the file is invalid."""
        file = self._definitions.file
        if file is None:
            return []
        async with self._changing:
            try:
                kinds = await asyncio.to_thread(Kinds.load, file)
                required = await self._check(kinds)
            except InvalidInput as error:
                log.error("jobs.yaml is not read again: %s", error)
                return [f"the file is invalid, so nothing has changed: {error}"]
            self._definitions.use_file(kinds)
            if self._definitions.applied is not None:
                return [f"{file} has no effect, because {self._definitions.origin} is in force"]
            if not self._dispatcher.leads:
                return [f"{file} has no effect while another node leads; p2pctl jobs apply changes the whole cluster"]
            await self._update_schedules()
            return [*_missing_folders(kinds), *map(str, await self._mistakes(kinds, required))]

    async def _catch_up(self) -> None:
        self._dispatcher.check_leads()
        await self._definitions.refresh()

    def _with_earlier_folders(self, kinds: Kinds) -> tuple[Kinds, list[str]]:
        """A file that comes without a folder keeps that of the definition in force. Raises InvalidInput."""
        earlier = self._dispatcher.kinds.folders
        folders = {}
        warnings = []
        for folder, kind in kinds.named_folders.items():
            if folder in kinds.folders:
                folders[folder] = kinds.folders[folder]
            elif folder in earlier:
                folders[folder] = earlier[folder]
                warnings.append(f"the folder {folder} was not sent, so its code stays as it was last applied")
            else:
                remedy = "send a tar archive of jobs.yaml and its folders, or use p2pctl jobs apply"
                raise kinds.error_at(("kinds", kind), "working_dir", f"the folder {folder} was not sent; {remedy}")
        return kinds.with_folders(folders), warnings

    async def _check(self, kinds: Kinds) -> checks.Requirements:
        return await self._dispatcher.submitter.validator.run(partial(checks.check, kinds, self._dispatcher.now_ms()))

    async def _plan(self, kinds: Kinds, *, dry_run: bool, rejects_mistakes: bool = False) -> DefinitionPlan:
        required = await self._check(kinds)
        mistakes = await self._mistakes(kinds, required)
        if rejects_mistakes and (certain := next((mistake for mistake in mistakes if mistake.is_certain), None)):
            raise kinds.error_at(certain.place, certain.field, certain.text)
        compare = partial(changes.between, self._dispatcher.kinds, kinds)
        applied = self._definitions.applied
        return {
            "version": applied.version if applied else 0,
            "dry_run": dry_run,
            "changes": await self._dispatcher.submitter.validator.run(compare),
            "warnings": [
                *required.warnings,
                *checks.likely_mistakes(self._dispatcher.kinds, kinds, required),
                *await self._unmet(required),
                *(str(mistake) for mistake in mistakes if mistake.missing_name not in required.files),
                *await self._affected_schedules(kinds),
                *self._populator_warnings(kinds),
            ],
        }

    async def _mistakes(self, kinds: Kinds, required: checks.Requirements) -> list[Mistake]:
        existing = await self._dispatcher.ask(partial(_existing, required.flows))
        return await self._dispatcher.submitter.validator.run(partial(mistakes_in, kinds, required.flows, existing))

    async def _unmet(self, required: checks.Requirements) -> list[str]:
        """These are no errors, because a job may publish the files later."""
        warnings = await self._dispatcher.ask(partial(_about_files, required.files))
        for secret, place in required.secrets.items():
            try:
                await self._dispatcher.secrets().check({secret: place})
            except (InvalidInput, Refused) as error:
                warnings.append(str(error))
        return warnings

    async def _affected_schedules(self, kinds: Kinds) -> list[str]:
        """About the schedules that users have created through the API."""
        warnings = []
        names = set(kinds.names)
        for row in await self._scheduler.rows():
            if row["origin"] == FILE:
                continue
            kind = row["schedule"]["job"].get("kind", "command")
            if row["name"] in kinds.schedules:
                warnings.append(f"schedules.{row['name']} replaces the schedule of that name that a user has created")
            elif kind not in names:
                warnings.append(f"the schedule {row['name']} cannot run without the kind {kind}")
        return warnings

    async def _update_schedules(self) -> None:
        with suppress(Refused, OutcomeUnknown):  # every leader does this before it runs a schedule
            await self._scheduler.follow_definition()


def _about_files(places: Mapping[str, str], reader: QueueReader) -> list[str]:
    """`places` is `Requirements.files`."""
    warnings = []
    for name, place in places.items():
        if (version := reader.files.find(*split_version(name))) is None:
            warnings.append(f"{place} needs the files {name!r}, which do not exist yet")
        else:
            warnings += about_promotion(reader, name, version, place)
    return warnings


def _existing(flows: Sequence[Flow], reader: QueueReader) -> set[str]:
    """See `mistakes_in`."""
    readings = {(reading.name, reading.form) for flow in flows for reading in flow.readings}
    tags = ((name, form) for name, form in readings if form and choices.is_tag(form))
    names = {name for name, _ in readings if reader.files.find(name, 0)}
    return names | {f"{name}@{tag}" for name, tag in tags if reader.files.select(name, tag, 0)}


def _missing_folders(kinds: Kinds) -> list[str]:
    return [
        f"kinds.{kind} cannot run until its folder {folder} is uploaded: p2pctl jobs apply {kinds.path}"
        for folder, kind in kinds.named_folders.items()
    ]
