"""Converts what a user types for a job to its full id.

An id has 21 characters. As in Nomad and Docker, any unique prefix is accepted and resolved with ``GET /job_ids``. Text
that is no id, prefix or number is the name of an unfinished service, or else one of `p2p.cli.job_names`.

In ``ARRAY.INDEX`` only the array may be abbreviated:
``3f9a.1`` is member 1, not 12. The job numbers of `p2p.cli.job_numbers` are accepted too. Digits alone are always a
number and never a prefix, because a mistyped number must not select another job.
``JOB/COMPONENT`` and ``JOB/COMPONENT.INDEX`` are tried last, because names of services and jobs may have a slash.
"""

from __future__ import annotations

import re
import urllib.parse
from collections.abc import Callable, Iterable
from typing import NamedTuple

from coordination.http.endpoint import JsonObject
from coordination.jobs.ids import is_whole
from coordination.jobs.received import AnyRecord, as_record, get_record
from coordination.jobs.values import services
from coordination.jobs.values.sources import CONDITIONS
from p2p.cli import job_names
from p2p.cli.client import CliClient, ignoring
from p2p.cli.job_names import Ambiguous
from p2p.cli.job_numbers import id_of, split_number
from p2p.cli.parallel import prefetching
from p2p.system.errors import CommandFailed, Usage

ID_LENGTH = 21
MOST_NAMED = 5
NAME_LENGTH = 30
MAX_DIGITS = 18
LISTING = "list the jobs with p2pctl jobs"

_COMPONENT = re.compile(rf"([^./].*)/({services.NAME.pattern})(\.[0-9]{{1,8}})?")

Ask = Callable[[str], JsonObject]


class _Found(NamedTuple):
    id: str
    is_service: bool = False


def full_id(
    client: CliClient,
    text: str,
    *,
    ask: Ask | None = None,
    changes: bool = False,
    names: bool = True,
    suggest: bool = True,
) -> str:
    """The id of the one job, array or member that the text stands for. `ask` replaces `client.get`. A command that
    `changes` the job does not choose between unfinished jobs of one name. Without `names`, the only names are those of
    services. Without `suggest`, an error has no "did you mean". Raises Usage, Ambiguous, Failed (404) or the request's
    error."""
    return _resolve(client, text, ask or client.get, changes=changes, names=names, suggest=suggest).id


def id_to_read(client: CliClient, text: str, ask: Ask) -> str:
    """Like `full_id`, but looks the text up as a prefix, a service and a name in the same round trip."""
    return full_id(client, text, ask=prefetching(ask, _other_lookups(text)))


def connections_to_read(text: str) -> int:
    """The number of concurrent requests of `id_to_read`."""
    return 1 + len(_other_lookups(text))


def _other_lookups(text: str) -> list[str]:
    paths: list[str] = []
    if text.isprintable() and not is_whole(id_of(text)) and split_number(text) is None:
        paths = job_names.paths_of(text)
        if service := service_path(text):
            paths.append(service)
    return paths


def _resolve(
    client: CliClient, text: str, ask: Ask, *, changes: bool = False, names: bool = True, suggest: bool = True
) -> _Found:
    try:
        return _whole_job(client, text, ask, changes=changes, names=names, suggest=suggest)
    except CommandFailed as error:
        if error.status != 404 or not (match := _COMPONENT.fullmatch(text)):
            raise
        job, name, index = match.groups("")
        field = None
        with ignoring(404):
            id = _whole_job(client, job, ask, changes=changes, names=names, suggest=False).id
            field = get_record(ask, id).get("component")
        if not field:
            raise
        if name not in field["ids"]:
            sentence = f"{job} has no component {name!r}"
            raise CommandFailed(sentence, f"it has {', '.join(field['ids'])}", status=404, field="id") from None
        return _Found(field["ids"][name] + index)


def _whole_job(client: CliClient, text: str, ask: Ask, *, changes: bool, names: bool, suggest: bool) -> _Found:
    try:
        return _id_or_service(client, text, ask)
    except (CommandFailed, Usage, Ambiguous) as error:
        if not names or (isinstance(error, CommandFailed) and error.status != 404):
            raise
        is_number, is_unknown = split_number(text) is not None, isinstance(error, CommandFailed)
        try:
            if not is_number and (id := job_names.find(ask, text, changes=changes)):
                return _Found(id)
            advice = job_names.suggestion(ask, text, is_number=is_number) if suggest and is_unknown else ""
        except job_names.NamesUnavailable as reason:
            advice = str(reason) if is_unknown and not is_number else ""
        error.hint = f"{advice}{' Or' if advice.endswith('?') else '; or'} {error.hint}" if advice else error.hint
        raise


def _id_or_service(client: CliClient, text: str, ask: Ask) -> _Found:
    try:
        return _Found(_full_id(text, ask))
    except CommandFailed as error:
        if error.status != 404 or (service := find_service(client, text, ask=ask)) is None:
            raise
        return _Found(str(service["id"]), is_service=True)


def service_path(text: str) -> str | None:
    """The path of the service ``NAME`` or ``USER/NAME``, or None if the text is no such name."""
    user, _, name = text.rpartition("/")
    if not services.NAME.fullmatch(name):
        return None
    return f"/services/{name}{'?' + urllib.parse.urlencode({'user': user}) if user else ''}"


def find_service(client: CliClient, text: str, *, ask: Ask | None = None) -> AnyRecord | None:
    """The record of the service with this name. None if the text is no name. Raises Failed (404) or the request's
    error."""
    if (path := service_path(text)) is None:
        return None
    try:
        return as_record((ask or client.get)(path))
    except CommandFailed as error:
        if error.status != 404:
            raise
        sentence = f"there is no job {text[:80]!r}{''.join(error.sentence.partition('; ')[1:])}"
        raise CommandFailed(sentence, LISTING, status=404, field="id") from None


def _full_id(text: str, ask: Ask) -> str:
    if not is_whole(text) and (numbers := split_number(text)):
        number, index = numbers
        id = _numbered(ask, int(number)) if len(number) <= MAX_DIGITS else None
        if id is None or (index and "." in id):
            raise CommandFailed(f"there is no job {text[:80]!r}", LISTING, status=404, field="id")
        return f"{id}.{index}" if index else id
    wanted = id_of(text)
    prefix, dot, index = wanted.partition(".")
    if not prefix.isprintable() or not prefix.strip():
        raise Usage(f"ID: {text!r} is not a job id", LISTING)  # an empty prefix would match every id
    if is_whole(wanted) or (is_whole(prefix) and service_path(text) is None):
        return wanted
    query = urllib.parse.urlencode({"prefix": prefix[: ID_LENGTH + 1], "limit": MOST_NAMED})
    response = ask(f"/job_ids?{query}")
    found = response["ids"]
    if not found:
        raise CommandFailed(f"there is no job {text[:80]!r}", LISTING, status=404, field="id")
    if len(found) > 1:
        named = ", ".join(_named(job) for job in found)
        raise Ambiguous(
            f"{text!r} is a prefix of {'more than ' * response['more']}{len(found)} ids: {named}",
            "give a longer prefix; the first nine characters only encode the submission time",
        )
    return f"{found[0]['id']}{dot}{index}"


def _numbered(ask: Ask, number: int) -> str | None:
    return next((row["id"] for row in ask(f"/job_ids?number={number}")["ids"]), None)


def full_ids(client: CliClient, texts: Iterable[str], *, changes: bool = False) -> list[str]:
    return [full_id(client, text, changes=changes) for text in texts]


def dependency(client: CliClient, text: str) -> str:
    """Like `full_id`, but keeps a suffix such as ``:ended`` or ``:failed``."""
    id, colon, end = text.partition(":")
    if colon and not id[:1].isdigit():  # a name may contain colons
        id, colon, end = text.rpartition(":")
        id, colon, end = (id, colon, end) if end in CONDITIONS else (text, "", "")
    whole, is_service = _resolve(client, id, client.get)
    if is_service and not colon:
        raise Usage(
            f"the service {id} never completes", f"to wait until it is ready: p2pctl jobs port-forward {id} -- COMMAND"
        )
    return f"{whole}{colon}{end}"


def _named(job: JsonObject) -> str:
    name = f" {str(job['name'])[:NAME_LENGTH]!r}" if job.get("name") else ""
    return f"{job['id']} ({job['state']}{name})"
