"""Changes the definition: applies a file, returns to an earlier version or to the files, or reads a file again."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from functools import partial
from itertools import islice
from typing import Annotated, NamedTuple, Protocol

from typing_extensions import TypedDict

from coordination.access.callers import CALLER
from coordination.errors import InvalidInput, OutcomeUnknown, Refused
from coordination.jobs.definition_digests import of_kind
from coordination.jobs.kinds import Kinds
from coordination.jobs.values import choices
from coordination.jobs.values.file_names import split_version
from coordination.leader.auto_submit.schedules import FILE, Scheduler
from coordination.leader.definitions import changes, checks, credentials, past_definitions, replacing
from coordination.leader.definitions.changes import DefinitionChange
from coordination.leader.definitions.mistakes import Mistake, mistakes_in
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.submitting.flows import Flow
from coordination.leader.submitting.named_files import about_promotion
from coordination.leader.versions.trimming import larger_keep
from coordination.queue.keys import new_key
from coordination.queue.tables.definition import Applied
from coordination.reads.reader import QueueReader
from coordination.responses import says

log = logging.getLogger(__name__)

MOST_NAMES = 20  # about which a revert warns


class DefinitionPlan(TypedDict):
    """The changes that a definition makes. Existing jobs are never changed, but the populator's may be replaced."""

    version: Annotated[int, says("version of the applied definition that is now in force; 0: the leader's file")]
    dry_run: bool
    changes: list[DefinitionChange]
    changed_files: Annotated[list[DefinitionChange], says("the changes of the code, with paths such as game/play.py")]
    replaced: Annotated[int, says("number of the populator's jobs that were replaced, or in a dry run would be")]
    warnings: list[str]


class Populating(Protocol):
    """What the applier needs of the populator."""

    def warnings_about(self, kinds: Kinds) -> list[str]: ...

    def suspended(self) -> AbstractAsyncContextManager[None]: ...


class Revert(NamedTuple):
    """A request to return to a version."""

    version: int
    key: str  # its idempotency key


# Lists the files of an uploaded folder (see `changes.between_folders`), or returns None if no node has it.
FileLister = Callable[[str], Awaitable[Mapping[str, object] | None]]


class DefinitionApplier:
    """Used only on the event loop. Each change raises InvalidInput, Refused and OutcomeUnknown. With `replace`, it
    also replaces the populator's waiting jobs, even if the definition was in force already. A change that would delete
    versions is rejected unless it `may_delete` them."""

    def __init__(self, dispatcher: Dispatcher, scheduler: Scheduler, populator: Populating) -> None:
        self._dispatcher = dispatcher
        self._definitions = dispatcher.definitions
        self._scheduler = scheduler
        self._populator = populator
        self._changing = asyncio.Lock()

    async def apply(
        self,
        kinds: Kinds,
        *,
        dry_run: bool,
        replace: bool = True,
        may_delete: bool = False,
        revert: Revert | None = None,
        list_files: FileLister | None = None,
    ) -> DefinitionPlan:
        """Applying the same file and folders again changes nothing. For a `revert`, `kinds` come from `stored`."""
        async with self._changing:
            await self._catch_up()
            versions = await self._definitions.versions()
            if revert and not dry_run and (done := next((old for old in versions if old.key == revert.key), None)):
                return await self._repeat(revert, done)
            kinds, about_folders = self._with_earlier_folders(kinds)
            kinds = await self._sealed(kinds)
            kinds, about_keeps = await self._with_present_keeps(kinds) if revert else (kinds, [])
            plan = await self._plan(kinds, dry_run=dry_run, may_delete=may_delete, rejects_mistakes=revert is None)
            plan["warnings"][:0] = [*about_folders, *about_keeps]
            if revert is not None:
                plan["warnings"] += await self._made_since(kinds, revert.version)
            if list_files is not None:
                await self._compare_code(kinds, plan, list_files)
            earlier = self._definitions.applied
            is_in_force = earlier is not None and earlier.text == kinds.text and not plan["changes"]
            async with self._replacing(kinds, plan, revert.key if revert else new_key()) if replace else nullcontext():
                if not (dry_run or is_in_force):
                    plan["version"] = versions[0].version + 1 if versions else 1
                    await self._definitions.store(self._record(kinds, plan, revert), kinds)
                if not dry_run:
                    await self._settle_keeps()
            if not (dry_run or is_in_force):
                await self._update_schedules()
            return plan

    async def stored(self, version: int) -> Kinds:
        """A definition of the history, with its folders. Raises Refused (404) and InvalidInput."""
        return await self._definitions.kinds_of(past_definitions.find(await self._definitions.versions(), version))

    async def return_to_files(self, *, dry_run: bool, replace: bool = True, may_delete: bool = False) -> DefinitionPlan:
        """Puts the leader's file in force as it is now."""
        async with self._changing:
            await self._catch_up()
            kinds = await asyncio.to_thread(Kinds.load, self._definitions.file)
            plan = await self._plan(kinds, dry_run=dry_run, may_delete=may_delete)
            plan["warnings"] += _missing_folders(kinds)
            async with self._replacing(kinds, plan, new_key()) if replace else nullcontext():
                if not dry_run:
                    self._definitions.use_file(kinds)
                    if self._definitions.applied is not None:
                        await self._definitions.store(None, kinds)
                    await self._settle_keeps()
            if dry_run:
                return plan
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
            except Refused as error:
                return [f"nothing has changed: {error}"]
            self._definitions.use_file(kinds)
            if self._definitions.applied is not None:
                return [f"{file} has no effect, because {self._definitions.origin} is in force"]
            if not self._dispatcher.leads:
                return [f"{file} has no effect while another node leads; p2pctl jobs apply changes the whole cluster"]
            await self._update_schedules()
            await self._dispatcher.trimmer.settle()
            mistakes = map(str, await self._mistakes(kinds, required))
            return [*_missing_folders(kinds), *mistakes, *filter(None, [self._dispatcher.trimmer.problem])]

    async def _sealed(self, kinds: Kinds) -> Kinds:
        run = self._dispatcher.submitter.validator.run
        if await run(partial(credentials.has_credentials, kinds)) and (sealer := await self._dispatcher.sealer()):
            return await run(partial(credentials.sealed, kinds, sealer.for_definition()))
        return kinds

    async def _catch_up(self) -> None:
        self._dispatcher.check_leads()
        await self._definitions.refresh()
        await self._dispatcher.trimmer.settle()

    async def _settle_keeps(self) -> None:
        """The plan has checked what the new definition deletes. A leader that takes over first checks that again."""
        with suppress(Refused, OutcomeUnknown):
            await self._dispatcher.trimmer.settle(may_delete=True)

    def _record(self, kinds: Kinds, plan: DefinitionPlan, revert: Revert | None) -> Applied:
        summary = past_definitions.summary_of(plan["changes"], plan["changed_files"])
        now_ms, user = self._dispatcher.now_ms(), CALLER.get().name
        applied = Applied(plan["version"], now_ms, user, kinds.text, kinds.folders, summary)
        return (
            applied._replace(reverted_to=revert.version, key=revert.key, raised_keeps=kinds.raised_keeps)
            if revert
            else applied
        )

    @asynccontextmanager
    async def _replacing(self, kinds: Kinds, plan: DefinitionPlan, key: str) -> AsyncIterator[None]:
        """Surrounds the change to `kinds`, and completes the plan. The populator is suspended meanwhile, so that no
        job of the earlier definition arrives after the others were withdrawn."""
        dispatcher = self._dispatcher
        if plan["dry_run"]:
            yield
            plan["replaced"] = len((await dispatcher.ask(partial(replacing.outdated, kinds))).replaceable)
        else:
            async with self._populator.suspended():
                yield
                try:
                    plan["replaced"] = await replacing.withdraw(dispatcher, key)
                except Refused as refused:
                    problem = "the definition is in force, but its jobs may not have been replaced; repeat the request"
                    raise OutcomeUnknown(problem) from refused
        plan["warnings"] += await dispatcher.ask(partial(replacing.warnings, kinds, has_changed=bool(plan["changes"])))

    async def _repeat(self, revert: Revert, done: Applied) -> DefinitionPlan:
        """Finishes a return whose version is stored already, because its leader may have failed at that point."""
        if done.reverted_to != revert.version:
            raise Refused(422, "this idempotency key was used for a different request", field="Idempotency-Key")
        summary, in_force = past_definitions.stored_summary(done), self._dispatcher.definition_version
        plan: DefinitionPlan = {
            "version": in_force,
            "dry_run": False,
            "changes": summary["changes"],
            "changed_files": summary["changed_files"],
            "replaced": 0,
            "warnings": [],
        }
        if in_force == done.version:
            async with self._replacing(self._dispatcher.kinds, plan, revert.key):
                await self._update_schedules()
        else:
            plan["warnings"].append(f"this request has made version {done.version}, which is no longer in force")
        return plan

    async def _compare_code(self, kinds: Kinds, plan: DefinitionPlan, list_files: FileLister) -> None:
        """Adds the changed files of the folders that both definitions have."""
        earlier = self._dispatcher.kinds.folders
        for folder in sorted(earlier.keys() & kinds.folders.keys()):
            roots = earlier[folder]["working_dir"], kinds.folders[folder]["working_dir"]
            if roots[0] == roots[1]:
                continue
            old, new = await list_files(roots[0]), await list_files(roots[1])
            if old is None or new is None:
                plan["warnings"].append(f"the changed files of {folder} are unknown, because no node has listed them")
            else:
                plan["changed_files"] += await asyncio.to_thread(list, changes.between_folders(folder, old, new))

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

    async def _with_present_keeps(self, kinds: Kinds) -> tuple[Kinds, list[str]]:
        """A revert is for the code. It never lowers a `keep`, because the versions may be needed to recover."""
        raised = {}
        rules = await self._dispatcher.trimmer.rules()  # they remember a renaming after its alias is removed
        for name, present in self._dispatcher.kinds.by_name.items():
            for known in set(kinds.names).intersection((name, *rules.former_names.get(name, ()))):
                kind = kinds.canonical(known)
                if (keep := larger_keep(present.keep, kinds.by_name[kind].keep)) != kinds.by_name[kind].keep:
                    raised[kind] = keep
        return kinds.with_keeps(raised), [
            f"kinds.{kind}.keep stays {keep or 'off'}, because a revert never lowers it to {kinds.by_name[kind].keep}"
            for kind, keep in raised.items()
        ]

    async def _made_since(self, kinds: Kinds, version: int) -> list[str]:
        """Only about the kinds that the revert changes."""
        present = self._dispatcher.kinds
        digests = [{(name, of_kind(side, name)) for name in side.by_name} for side in (present, kinds)]
        changed = {name for name, _ in digests[0] ^ digests[1]}
        made = await self._dispatcher.ask(
            lambda reader: list(islice(reader.series.made_since(changed, version), MOST_NAMES))
        )
        advice = "roll back only the name whose program was bad, because that also withdraws what came from it"
        return [*made, advice] if len(made) > 1 else made

    async def _check(self, kinds: Kinds, *, rejects_mistakes: bool = False) -> checks.Requirements:
        dispatcher = self._dispatcher
        check = partial(
            checks.check, kinds, dispatcher.now_ms(), dispatcher.voters(), rejects_mistakes=rejects_mistakes
        )
        return await dispatcher.submitter.validator.run(check)

    async def _plan(
        self, kinds: Kinds, *, dry_run: bool, may_delete: bool, rejects_mistakes: bool = False
    ) -> DefinitionPlan:
        required = await self._check(kinds, rejects_mistakes=rejects_mistakes)
        mistakes = await self._mistakes(kinds, required)
        if rejects_mistakes and (certain := next((mistake for mistake in mistakes if mistake.is_certain), None)):
            raise kinds.error_at(certain.place, certain.field, certain.text)
        losses, about_versions = await self._dispatcher.trimmer.consequences(kinds)
        if losses and not may_delete:
            cause = "by a smaller `keep`, or because a reader of @new is removed"
            remedy = "to allow that, add --allow-delete, or allow_delete=1 to the query"
            raise Refused(409, f"this definition would delete {losses}, {cause}; {remedy}", field="keep")
        compare = partial(changes.between, self._dispatcher.kinds, kinds)
        return {
            "version": self._dispatcher.definition_version,
            "dry_run": dry_run,
            "changes": await self._dispatcher.submitter.validator.run(compare),
            "changed_files": [],
            "replaced": 0,
            "warnings": [
                *([f"this definition deletes {losses}"] if losses else []),
                *about_versions,
                *required.warnings,
                *checks.likely_mistakes(self._dispatcher.kinds, required),
                *await self._unmet(required),
                *(str(mistake) for mistake in mistakes if mistake.missing_name not in required.files),
                *await self._affected_schedules(kinds),
                *self._populator.warnings_about(kinds),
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
    numbers = {(reading.name, reading.number) for flow in flows for reading in flow.readings if reading.number}
    names |= {f"{name}@{number}" for name, number in numbers if not reader.files.is_gone(name, number)}
    return names | {f"{name}@{tag}" for name, tag in tags if reader.files.select(name, tag, 0)}


def _missing_folders(kinds: Kinds) -> list[str]:
    return [
        f"kinds.{kind} cannot run until its folder {folder} is uploaded: p2pctl jobs apply {kinds.path}"
        for folder, kind in kinds.named_folders.items()
    ]
