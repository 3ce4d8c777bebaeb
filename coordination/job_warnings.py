"""Warnings about a job: results that were dropped or changed, likely causes of a failure, and problems of a running
attempt. Pure.

Programs decide by a warning's code and fields. Its message is for people, and the text after its kind's prefix may be
reworded. The prefixes identify the warnings that were stored without codes (`coordination.migrations.warnings`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from enum import Flag, auto
from typing import Any, TypedDict, TypeGuard

MOST_NAMED = 3  # problems in one message
MAX_LISTED = 20  # items of a field
MAX_CHARS = 65_000  # of the warnings in one report


class JobWarning(TypedDict):
    """The same in reports, in the journal, in the queue and in a job's record. `docs/reference/warnings.md` lists the
    codes. A field is a text, an integer, a flag or a list of texts."""

    code: str
    fields: dict[str, Any]
    message: str


class Trait(Flag):
    NONE = 0
    DROPS_RESULTS = auto()  # `p2pctl fetch` fails
    PARTIAL_OUTPUTS = auto()  # for a table of results
    EXPLAINS_FAILURE = auto()
    ABOUT_FILES = auto()  # it is kept even if its attempt was stopped
    URGENT = auto()  # printed while the user can still cancel the job
    ENDS_RETRIES = auto()  # a record lists it under `not_retried`


@dataclass(frozen=True)
class WarningKind:
    """An entry of the catalogue. Calling it makes a warning."""

    code: str
    prefix: str
    meaning: str
    traits: Trait

    def __call__(self, text: str, /, **fields: int | str | Sequence[str]) -> JobWarning:
        bounded = {
            name: value if isinstance(value, int | str) else list(value[:MAX_LISTED]) for name, value in fields.items()
        }
        return {"code": self.code, "fields": bounded, "message": self.prefix + text}

    def matches(self, warning: JobWarning) -> bool:
        return warning["code"] == self.code


CATALOGUE: dict[str, WarningKind] = {}


def _kind(code: str, prefix: str, meaning: str, traits: Trait = Trait.NONE) -> WarningKind:
    CATALOGUE[code] = WarningKind(code, prefix, meaning, traits)
    return CATALOGUE[code]


# The queue splits old entries at these prefixes and decides by `_DROPS` and `_FILES`, so none of those may change.
_FILES, _PARTIAL, _HINT = Trait.ABOUT_FILES, Trait.PARTIAL_OUTPUTS, Trait.EXPLAINS_FAILURE
_DROPS = Trait.DROPS_RESULTS | _FILES
# fmt: off
RESULT_DROPPED = _kind("result_dropped", "its result was not taken: ", "`result.json` is invalid.", _DROPS)
OUTPUTS_DROPPED = _kind("outputs_dropped", "its outputs were not taken: ", "No output was stored.", _DROPS | _PARTIAL)
SOME_OUTPUTS_DROPPED = _kind("some_outputs_dropped", "left out of its outputs: ",
    "Some outputs were unreadable, or exceeded a limit.", _DROPS | _PARTIAL)
OUTPUT_ABSENT = _kind("output_absent", "it did not write a declared output: ",
    "The declared `paths` were not written. Those that do not exist are `absent`.", _PARTIAL)
FILES_NOT_KEPT = _kind("files_not_kept", "not kept from its working directory: ",
    "Files, or the targets of `links`, are not outputs.", _FILES)
FEW_COPIES = _kind("few_copies", "its outputs lacked copies when it finished: ", "Only `nodes` had the outputs.")
FEW_LOG_COPIES = _kind("few_log_copies", "its logs lacked copies when it finished: ", "The logs lack a second copy.")
CHECKPOINT_DROPPED = _kind("checkpoint_dropped", "its checkpoint was not taken: ", "The last checkpoint is unusable.")
CHECKPOINT_LOST = _kind("checkpoint_lost", "it began anew, ", "`attempt` got no checkpoint.", Trait.URGENT)
SAVE_INTERRUPTED = _kind("save_interrupted", "its last save is not used for a retry, because it may be incomplete: ",
    "The attempt stopped during a save.", _FILES | Trait.URGENT)
STOPPED_IN_SAVE = _kind("stopped_in_save", "it was stopped early during a save, which may be incomplete: ",
    "Early stopping interrupted a save.", _PARTIAL)
NOT_RESTORED = _kind("not_restored", "the next attempt does not get the last files of the one that was stopped: ",
    "The last files of `attempt` are only in its outputs.", _FILES)
SNAPSHOT_RESTORED = _kind("snapshot_restored", "its files were restored ", "The restore differed from the usual one.")
NOT_RESUMED_WITH = _kind("not_resumed_with", "the arguments of --resume-with were not added: ",
    "The snapshot for `attempt` lacks a path that `resume_with` names.", Trait.URGENT)
CURVES_INCOMPLETE = _kind("curves_incomplete", "its curves are incomplete: ", "Some progress reports were not kept.")
METRICS = _kind("metrics", "its metrics: ", "Values are missing or not finite.")
NOT_COMPARED = _kind("not_compared", "early stopping cannot compare it: ", "The job reports `metric` too rarely.")
INPUTS = _kind("inputs", "its inputs: ", "An input may differ from the expected one.")
ENVIRONMENT = _kind("environment", "its environment: ", "The packages differ from those of the project.")
IMAGE = _kind("image", "its image: ", "Settings of the image were not applied, or files stayed in the container.")
OLD_IMAGE = _kind("old_image", "it ran in the node's own copy of its image, which may be outdated: ", "A pull failed.")
OTHER_ARCHITECTURE = _kind("other_architecture", "its image is built for another architecture: ",
    "The image's `architecture` is not the node's.", _HINT)
NOT_SENT = _kind("not_sent", "missing from its working directory: ", "The upload omitted `pattern`.", _HINT)
LFS_POINTER = _kind("lfs_pointer", "Git LFS pointer in its working directory: ", "`paths` lack their content.", _HINT)
BROKEN_LINK = _kind("broken_link", "broken link in its working directory: ", "The node lacks a link's target.", _HINT)
NO_ROUTE = _kind("no_route", "it was started although its nodes are not connected: ", "A gang lacks a route.")
GPU_CONFLICT = _kind("gpu_conflict", "GPU conflict: ", "A process used a GPU that it was not given.")
GPU_NAMES = _kind("gpu_names", "its CUDA_VISIBLE_DEVICES: ", "The GPUs or their names are not the requested ones.")
UNPARSED_UUID = _kind("unparsed_uuid", "it cannot parse the UUIDs in CUDA_VISIBLE_DEVICES: ",
    "The program needs GPU indexes. With `node_lacks_indexes`, its node cannot give it any.", _HINT)
# fmt: on

# A new kind goes at the end, without a prefix.
FILES_LEFT_OUT = _kind("files_left_out", SNAPSHOT_RESTORED.prefix, "`attempt` did not get `paths`.", Trait.URGENT)
FILES_INEXACT = _kind(
    "files_inexact", SNAPSHOT_RESTORED.prefix, "`attempt` got an earlier or unproven version of `paths`.", Trait.URGENT
)
OLDER_SNAPSHOT = _kind(
    "older_snapshot",
    SNAPSHOT_RESTORED.prefix,
    "`attempt` got an older snapshot or none: the newest was lost, had a `doubt`, or `failed_attempt` failed with it.",
    Trait.URGENT,
)
BEST_REPLACED = _kind("best_replaced", METRICS.prefix, "`path` may be worse than in `earlier_attempt`.", Trait.URGENT)
FILES_OUTSIDE = _kind("files_outside", FILES_NOT_KEPT.prefix, "`paths` outside the project stay on `node`.", _FILES)
HUB_CACHE_MISS = _kind("hub_cache_miss", INPUTS.prefix, "`HF_HUB_CACHE` may have hidden the program's cache.", _HINT)
NEEDS_LOG_FILES = _kind("needs_log_files", ENVIRONMENT.prefix, "The program may need a file as its output.", _HINT)
AFTER_PAUSE = _kind("after_pause", ENVIRONMENT.prefix, "A pause for a snapshot may have caused the failure.", _HINT)
REPEATED = _kind("repeated", ENVIRONMENT.prefix, "After a failure, the job runs without pauses, or with log files.")
FAILED_RESTORED = _kind("failed_restored", "", "A restored attempt failed early. It `has_changed` files, or none.")
STEP_FAILED = _kind("step_failed", "", "An internal error has occurred while the node examined the attempt.")
MIXED_GANG = _kind("mixed_gang", ENVIRONMENT.prefix, "The nodes of a gang differ in architecture.")
NOT_FINITE = _kind("not_finite", "", "A number in `result.json` or `checkpoint.json` was replaced with null.")
OVER_MEMORY = _kind("over_memory", "", "The job used `used_mb`, which is more than its limit.")
NOT_RESUMED = _kind("not_resumed", "", "`attempt` started over, although its files were restored.", Trait.URGENT)
UNCONFINED = _kind("unconfined", "", "`attempt` ran unconfined on `nodes`.", Trait.URGENT)
CONFINED = _kind("confined", "", "`attempt` is confined for another reason than its owner's role.", Trait.URGENT)
OTHER_IMAGE = _kind("other_image", "", "The image's tag stands for another image than before.")
EARLY_STOPPING = _kind("early_stopping", "", "The direction of an array's `stop_early` is in doubt.")
FILES_MISSING = _kind("files_missing", "", "No live node has some of the job's files; see `missing_files`.")
MAY_HANG = _kind("may_hang", "it may be hung: ", "The running attempt makes no progress.", Trait.URGENT)
WORK_AT_RISK = _kind(
    "work_at_risk", "a retry may lose recent work: ", "The newest files are in no snapshot.", Trait.URGENT
)
LINK_BEHIND = _kind("link_behind", "", "A copy takes longer than the time between two saves.", Trait.URGENT)
DISKS_BEHIND = _kind(
    "disks_behind",
    "",
    "A lack of disk space, on the job's node or on all others, keeps saves from being protected.",
    Trait.URGENT,
)
NOTICE_TOO_SHORT = _kind(
    "notice_too_short",
    "",
    "A copy takes longer than the node's spot notice, so a save on SIGTERM would be lost.",
    Trait.URGENT,
)
WRITES_OUTSIDE = _kind(
    "writes_outside", "", "The running attempt writes large files outside its project.", Trait.URGENT
)
NOT_DEPOSITED = _kind("not_deposited", "", "The newest files are only on an untrusted node.")
GPU_FAILED = _kind("gpu_failed", "", "The GPU of an interactive job has failed.")
NOT_DELIVERED = _kind(
    "not_delivered", "followed files are missing ", "The followed folder `path` is not up to date.", Trait.URGENT
)
FOLLOWED_CONFLICT = _kind(
    "followed_conflict",
    "in a followed folder, ",
    "Files in the followed folder `path` clash, or arrived early or twice.",
    Trait.URGENT,
)
FOLLOWED_REPLACED = _kind(
    "followed_replaced",
    "its source replaced a file that it has open: ",
    "A file in `path` was replaced while the job had it open.",
    Trait.URGENT,
)
FOLLOWED_NOT_KEPT = _kind(
    "followed_not_kept", FILES_NOT_KEPT.prefix, "Some files in the followed folder `path` are not kept.", _FILES
)
NOT_PUBLISHED = _kind(
    "not_published",
    "",
    "The job has not published `name`. `reason`: publish_if, stale or dropped, and for a service paused or save.",
)
STALE_PUBLICATION = _kind("stale_publication", "", "The job has published `name`, although what it read is outdated.")
VERSIONS_MISSED = _kind("versions_missed", "", "`keep` has deleted versions of `name` that belong in the job's window.")
MORE_MEMBERS = _kind("more_members", "", "More ranks or runs have warnings than are listed.")
OTHER = _kind("other", "", "The warning was stored without a code.")
LISTED_EXIT_CODE = _kind("listed_exit_code", "", "The exit code is final, by `rule`.", Trait.ENDS_RETRIES)
NOT_RETRIED = _kind("not_retried", "not tried again: ", "The retry `rule` has failed the job.", Trait.ENDS_RETRIES)


def after_pause(paused: str) -> JobWarning:
    """`paused` names the job or a member of its gang."""
    return AFTER_PAUSE(f"{paused} had just been paused for a snapshot, which can interrupt a call such as epoll_wait")


def has(warning: JobWarning, trait: Trait) -> bool:
    """A code of a later release has no traits."""
    return trait in CATALOGUE.get(warning["code"], OTHER).traits


def messages(warnings: Iterable[JobWarning]) -> list[str]:
    return [warning["message"] for warning in warnings]


def about(subject: str, warning: JobWarning, **fields: int | str) -> JobWarning:
    """The warning of a member, for the record of its gang or array."""
    message = f"{subject}: {warning['message']}"
    return {"code": warning["code"], "fields": warning["fields"] | fields, "message": message}


def masked(warning: JobWarning, mask: Callable[[str], str]) -> JobWarning:
    """Applies `mask` to the message and to every text in the fields."""

    def hide(value: Any) -> Any:
        if isinstance(value, str):
            return mask(value)
        return value if isinstance(value, int) else [mask(item) for item in value]

    fields = {name: hide(value) for name, value in warning["fields"].items()}
    return {"code": warning["code"], "fields": fields, "message": mask(warning["message"])}


def are_valid(reported: Any) -> TypeGuard[list[JobWarning]]:
    """Whether the leader may store these warnings of a worker. A wrong type in an entry would stop every voter."""
    return isinstance(reported, list) and len(repr(reported)) <= MAX_CHARS and all(map(_is_valid, reported))


def _is_valid(reported: Any) -> bool:
    match reported:
        case {"code": str(), "fields": dict(fields), "message": str(), **others} if not others:
            return all(isinstance(name, str) and _is_field(value) for name, value in fields.items())
    return False


def _is_field(value: Any) -> bool:
    return all(isinstance(item, str) for item in value) if isinstance(value, list) else isinstance(value, int | str)


def first_of(problems: Sequence[str]) -> str:
    """The first few problems, and the number of the others."""
    more = len(problems) - MOST_NAMED
    return ", ".join(problems[:MOST_NAMED]) + (f", and {more:,} more" if more > 0 else "")
