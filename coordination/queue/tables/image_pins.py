"""The table ``image_pins``: the image that a job's tag was resolved to.

A job or an array gets one row, from the first node that pulls its image. The jobs of a batch copy the first row of the
batch. A member of an array has a row of its own only if its node could not get the array's image, or after a retry by
hand. That leaves a row without an image, so that the job's next node resolves the tag again.
"""

from __future__ import annotations

from typing import NamedTuple

from coordination.job_warnings import OTHER_IMAGE, JobWarning
from coordination.jobs.records import ImageFields
from coordination.jobs.values import images
from coordination.jobs.values.images import Pin
from coordination.queue import specs
from coordination.queue.commands import PinImage
from coordination.queue.rows import RunStatement

_NUMBER = "SELECT seq FROM jobs WHERE id = ?1 UNION ALL SELECT seq FROM arrays WHERE id = ?1"
_ROW = f"SELECT image, earlier, is_replaced FROM image_pins WHERE seq IN ({_NUMBER})"  # noqa: S608 - a constant
_OF_BATCH = "SELECT image FROM image_pins WHERE batch = ? AND batch <> '' ORDER BY is_replaced, seq LIMIT 1"
_REPLACED = """
    SELECT count(*), min(id) FROM image_pins CROSS JOIN jobs USING (seq) WHERE seq > ? AND seq < ? AND image <> ''
    AND (is_replaced OR json_extract(image, '$[0]') <> json_extract(nullif(earlier, ''), '$[0]'))
"""


def add(run: RunStatement, command: PinImage) -> None:
    for (seq,) in run(_NUMBER, (command.id,)).fetchall():
        first = [] if command.replaces else run(_OF_BATCH, (command.batch,)).fetchall()
        row = (seq, command.batch, first[0][0] if first else command.image, command.earlier, command.replaces)
        run("DELETE FROM image_pins WHERE seq = ? AND (? OR image = '')", (seq, command.replaces))
        run("INSERT OR IGNORE INTO image_pins VALUES (?, ?, ?, ?, ?)", row)


def release(run: RunStatement, seq: int, id: str) -> None:
    """Lets a job that is retried by hand get an image that was fixed meanwhile."""
    if (pinned := ImageReads(run).pinned(id)) is not None:
        run("INSERT OR REPLACE INTO image_pins VALUES (?, '', '', ?, 0)", (seq, pinned.pin.packed()))


class Pinned(NamedTuple):
    pin: Pin
    earlier: Pin | None  # the one that it has replaced, or else that of the run which this one repeats
    is_replaced: bool


class TaggedJob(NamedTuple):
    """What the leader needs to pin the image of a job."""

    owner: str  # its array's id, or its own
    batch: str  # the column, which is "" for a job that was submitted alone
    pinned: Pinned | None
    of_batch: Pin | None
    of_original: Pin | None  # before its retry by hand, or of the job that it reruns if that has the same tag


class ImageReads:
    """On the connection of a `QueueReader`."""

    def __init__(self, run: RunStatement) -> None:
        self._run = run

    def pinned(self, id: str) -> Pinned | None:
        """For a job, an array or a member, which need not have a record."""
        for key in dict.fromkeys((id, id.partition(".")[0])):
            for image, earlier, is_replaced in self._run(_ROW, (key,)).fetchall():
                if not image:
                    return None
                return Pinned(Pin.parse(image), Pin.parse(earlier) if earlier else None, bool(is_replaced))
        return None

    def tagged(self, id: str) -> TaggedJob | None:
        """None unless this is a job with an image."""
        if "image" not in (spec := self._spec(id)):
            return None
        for image, earlier, _ in self._run(_ROW, (id,)).fetchall():
            if not image:
                return TaggedJob(id, "", None, None, Pin.parse(earlier))
        batch = f"{spec[images.BATCH]} {spec['image']}" if images.BATCH in spec else ""
        of_batch = next((Pin.parse(image) for (image,) in self._run(_OF_BATCH, (batch,)).fetchall()), None)
        is_rerun = "rerun_of" in spec and self._spec(spec["rerun_of"]).get("image") == spec["image"]
        original = self.pinned(spec["rerun_of"]) if is_rerun else None
        owner = spec["array"]["id"] if "array" in spec else id
        return TaggedJob(owner, batch, self.pinned(id), of_batch, original.pin if original else None)

    def _spec(self, id: str) -> specs.StoredSpec:
        for (spec,) in self._run("SELECT spec FROM jobs WHERE id = ?", (id,)).fetchall():
            return specs.parsed(spec)
        rows = self._run("SELECT template FROM arrays WHERE id = ?", (id.partition(".")[0],)).fetchall()
        return specs.of_template(rows[0][0]) if rows else {}

    def fields(self, id: str, reference: str) -> ImageFields:
        """What a record shows of the image `reference` of this job or array."""
        if images.is_pinned(reference):
            return {"image_digest": reference.partition("@")[2]}
        if (pinned := self.pinned(id)) is None:
            return {}
        if not pinned.pin.digest:
            return {"image_id": pinned.pin.id}
        return {"image_digest": pinned.pin.digest, "image_id": pinned.pin.id}

    def warnings(self, id: str, reference: str) -> list[JobWarning]:
        """The warning, if any, that this job or array has another image than its user would expect."""
        pinned = self.pinned(id)
        if pinned is None or (old := pinned.earlier) is None or old.is_same(new := pinned.pin):
            return []
        if pinned.is_replaced:
            why = "it could not get that from a registry" if old.is_own else "the registry no longer has that"
            return [OTHER_IMAGE(f"node {new.node} used the image {new.name} in place of {old.name}, because {why}")]
        advice = "" if old.is_own else f"; to use that one: --image {images.with_digest(reference, old.digest)}"
        return [OTHER_IMAGE(f"its image is {new.name}, but the run that it repeats had {old.name}{advice}")]

    def member_warnings(self, after: int, before: int) -> list[JobWarning]:
        """The same for the members of an array, which have the numbers between these two."""
        ((count, example),) = self._run(_REPLACED, (after, before)).fetchall()
        return [OTHER_IMAGE(f"{count:,} of its runs used another image; see {example}")] if count else []
