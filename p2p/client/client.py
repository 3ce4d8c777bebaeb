"""`Client`: submits jobs from Python.

    from p2p import Client

    client = Client()
    print(client.map(train, [0.1, 0.03, 0.01], gpus=1).result())

Jobs outlive the program that submitted them. ``client.job(id).result()`` retrieves a result later.
"""

from __future__ import annotations

import json
import math
import sys
import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent import futures
from functools import cache, partial
from hashlib import sha256
from itertools import repeat
from operator import length_hint
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar, overload
from urllib.parse import quote, urlencode

from typing_extensions import Unpack

from coordination.errors import CoordinationError, InvalidInput, NodeUnreachable, Refused
from coordination.http.connection import Connection, concerns_another_node, log, new_key
from coordination.http.events import follow_events
from coordination.http.logs import LogStream
from coordination.http.target import resolve
from coordination.jobs import exposure
from coordination.jobs.experiments import result_rows
from coordination.jobs.received import AnyRecord, as_submitted, get_record
from coordination.jobs.values import indexes
from coordination.jobs.values.file_names import temporary_name
from p2p.client.calls import ROUNDS, Function, PackedCall, dumps, import_paths, packed, python_command, split
from p2p.client.executor import Executor
from p2p.client.fetching import fetch
from p2p.client.fields import Fields, body_of
from p2p.client.folder import send_files
from p2p.client.futures import Job, Map, Record, Runs, with_progress
from p2p.client.keyword_clash import reject_clash
from p2p.client.pinned_folder import ExecutorFolder, FolderVersion, PinnedFolder
from p2p.client.pool_call import ExecutorOptions, call_of
from p2p.client.returning.returned_files import watch_settings
from p2p.client.run_calls import FOLDER, RAISED
from p2p.client.watcher import JobWatcher
from p2p.transfer.fetching.job_changes import members_of
from p2p.transfer.fetching.results import AttemptChoice
from p2p.transfer.fetching.selection import PathSelection

if TYPE_CHECKING:
    from coordination.jobs.records import Submitted
T = TypeVar("T")
Named = str | Job[Any] | Map[Any]  # a job, or its id
Futures = futures.Future[T] | Map[T] | Iterable[futures.Future[T]]
STARTED_SECONDS = 0.25  # how long `running()` may reuse a response
PLACES_SECONDS = 30.0
CALLS = "FUNCTION_CALLS"  # environment variable with the total number of calls in an array
AGAIN_SECONDS = 0.5
LOST_NODE_SECONDS = 120.0  # how long a followed log may be unavailable before an error is raised


class Client:
    """Submits jobs and waits for their results.

    `url` names a node, or several for failover (default: ``P2P_URL``, the current context of ``p2pctl login``, or this
    machine's node). `context` selects another context, with its URLs, token and CA. After its first response, the
    client waits up to a minute for an election, a full queue or a restart. Warnings go to the logger ``p2p.client``.

    Jobs run in a copy of `working_dir`, without ignored files that no call made. With None nothing is uploaded. With
    ``".."``, a job starts in the same subdirectory as this program, and entries of ``sys.path`` inside the copy are
    preserved. Later jobs get the changes that this program makes to the directory and the modules that it reloads, but
    not other edits of its source files. With `pin_working_dir` True they get no changes, and with False all.

    Functions run in the first of these interpreters that applies. It needs the same minor version as this one, but not
    this package. If it lacks cloudpickle 3, the node's copy is used.

    - `python`: a path that is the same on all nodes, or a command such as ``["uv", "run", "python"]``.
    - The Python of the job's `environment`, the ``.venv`` that its `setup` creates, or the Python of its `image`.
    - This interpreter. It must exist on the nodes at the same path, or at the same place in the user's home directory,
      which is rarely so for a client on macOS or Windows.

    `progress` shows a bar while waiting for many calls (default: in notebooks). `fields` apply to all jobs of this
    client.
    """

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        context: str | None = None,
        working_dir: str | Path | None = ".",
        python: str | Sequence[str] | None = None,
        progress: bool | None = None,
        pin_working_dir: bool | None = None,
        **fields: Unpack[Fields],
    ) -> None:
        self.connection = Connection(resolve(url, token=token, context=context))
        self.working_dir = None if working_dir is None else Path(working_dir).expanduser()
        self._python = None if python is None else [python] if isinstance(python, str) else list(python)
        self._progress, self._fields = progress, fields
        self._pins, self._folders = pin_working_dir, dict[Path, PinnedFolder]()
        self._started: tuple[float, dict[str, bool]] = (0.0, {})
        self.watcher = JobWatcher(self.connection)
        self._places: dict[str, tuple[float, int]] = {}
        body_of(fields)  # rejects unknown fields early
        _tell_joblib()

    # -- submitting --------------------------------------------------------------------------------------------------

    @overload
    def submit(
        self, what: Callable[..., T], /, *arguments: Any, idempotency_key: str | None = None, **fields: Unpack[Fields]
    ) -> Job[T]: ...
    @overload
    def submit(
        self, what: Sequence[str], /, *, idempotency_key: str | None = None, **fields: Unpack[Fields]
    ) -> Job[Any] | Any: ...
    def submit(
        self, what: Any, /, *arguments: Any, idempotency_key: str | None = None, **fields: Unpack[Fields]
    ) -> Any:
        """Submits a function with its arguments, or a command such as ``["python", "train.py"]``, and returns a `Job`.
        Keywords are job fields, such as ``gpus=1``, so use `functools.partial` for the function's own keywords. A
        field that is also the name of an unbound parameter of the function raises InvalidInput, here and in `map`. A
        command with ``folder=False`` runs without the working directory. A command with ``grid=`` returns `Runs`.

        Functions and classes from the script or notebook itself are pickled by value. A call that raises an exception
        is not retried, unless you pass ``no_retry_exit_codes=[]``. It is retried if its node fails or it runs out of
        GPU memory. `outputs` takes one path or several, which are restored before a retry and downloaded by `fetch`.

        After OutcomeUnknown, repeat the call with the error's `idempotency_key`: the job is created at most once.
        """
        if callable(what):
            reject_clash(what, len(arguments), fields, idempotency_key=idempotency_key)
            return self.send_call(PackedCall.of(what, arguments, {}), fields, key=idempotency_key)
        if isinstance(what, str) or arguments:
            raise InvalidInput(
                "command", 'must be a list, such as ["python", "train.py"], or ["sh", "-c", "…"] for a shell command'
            )
        command = [word.as_posix() if isinstance(word, Path) else str(word) for word in what]
        body = {**body_of({**self._fields, **fields}), "command": command}
        if warning := exposure.warning([body]):
            log.warning("%s", warning)
        if body.get("folder", True):
            body |= self.in_folder(self.folder_version(fields).fields)
            if folder := self._folder():
                folder.check_modules()
                body |= folder.times()
        id = self._post_job(body, idempotency_key)["id"]
        return self._followed(id, is_call=False) if body.get("grid") is None else self.job(id)

    def map(
        self,
        function: Callable[..., T],
        *iterables: Iterable[Any],
        calls_per_job: int | None = None,
        idempotency_key: str | None = None,
        **fields: Unpack[Fields],
    ) -> Map[T]:
        """Like the built-in `map`, but runs the calls concurrently as an array of jobs. Returns a `Map`, whose results
        keep their order. A large argument is uploaded once, however many calls use it.

        Calls share jobs: there are four jobs per core, or as many as can run concurrently if that is more. A call that
        needs GPUs has its own job. `calls_per_job` overrides both rules. Calls that share a job run one after another,
        each starting in the same directory, and their results arrive together. `timeout_seconds` and `memory_mb` apply
        to the job as a whole.

        If a call crashes its process, the other calls still return their results, and retries run only that call. After
        the last attempt, its future raises a subclass of `BrokenProcessPool`.
        """
        reject_clash(function, len(iterables), fields, calls_per_job=calls_per_job, idempotency_key=idempotency_key)
        if all(isinstance(iterable, repeat) and length_hint(iterable, -1) < 0 for iterable in iterables):
            raise InvalidInput("iterables", "at least one must be finite")
        rows = zip(*map(_pickled, iterables), strict=False)
        pickled = Function.of(function)
        calls = [PackedCall(pickled, list(row), {}) for row in rows]
        if not calls:
            return Map(self, "", [])
        return self.send_calls(calls, fields, calls_per_job, key=idempotency_key)

    def executor(
        self,
        max_workers: int | None = None,
        *,
        initializer: Callable[..., Any] | None = None,
        initargs: Iterable[Any] = (),
        max_tasks_per_child: int | None = None,
        idle_seconds: float | None = None,
        warm: bool = True,
        **fields: Unpack[Fields],
    ) -> Executor:
        """Returns an `Executor` whose workers are jobs with these fields, as in ``executor(cpus=0.5)``.
        `timeout_seconds` and `max_attempts` apply to each call.

        `max_workers`, `initializer`, `initargs` and `max_tasks_per_child` are those of `ProcessPoolExecutor`. By
        default there are as many workers as fit on the cluster's cores. A worker exits after `idle_seconds` without a
        call (default: 30, or 2 while other jobs need its resources).

        With ``warm=False`` there are no workers. The calls are packed into durable jobs as by `map`, and the
        initializer runs in each job. Use it if another program reads a call's result, or to read a call's reports. The
        executor also works in this way if it has a field that applies to a job as a whole: `nodes`, `outputs`,
        `publish`, `cache`, `unique_key`, `notify`, `metrics`, `not_before`, `stop_early` or `no_retry_exit_codes`. It
        does so with a warning if it cannot connect to a worker within a minute of its start.
        """
        body_of(fields)
        options = ExecutorOptions(max_workers, initializer, tuple(initargs), max_tasks_per_child, idle_seconds)
        return Executor(self, fields, options, warm=warm)

    def refresh_working_dir(self) -> None:
        """Uploads the working directory as it is now. Later jobs of this client use that version."""
        if folder := self._folder():
            folder.refresh()

    # -- shared with the executor and the integrations ---------------------------------------------------------------

    def folder_version(
        self, fields: Fields, of_executor: ExecutorFolder | None = None, *, follows: bool = False
    ) -> FolderVersion:
        """Uploads the working directory if necessary. See `ExecutorFolder.version` for `follows`."""
        if not body_of({**self._fields, **fields}).get("folder", True):
            raise InvalidInput("folder", "a function call needs a job folder for its arguments and its result")
        return (of_executor or ExecutorFolder()).version(self._folder(), follows=follows)

    def _folder(self) -> PinnedFolder | None:
        if self.working_dir is None:
            return None
        top = self.working_dir.resolve()
        known = self._folders.get(top)
        return known or self._folders.setdefault(top, PinnedFolder(self.connection, top, pins=self._pins))

    def send_call(
        self, call: PackedCall, fields: Fields, *, key: str | None = None, returns_files: bool = False
    ) -> Job[Any]:
        """Submits a job of one call. With `returns_files`, its files come back before its result."""
        folder = self.folder_version(fields)
        id = self.send([[call]], folder, fields, key=key, returns_files=returns_files)["id"]
        return self._followed(id, is_call=True, folder=folder if returns_files else None)

    def send_calls(
        self,
        calls: Sequence[PackedCall],
        fields: Fields,
        calls_per_job: int | None = None,
        *,
        key: str | None = None,
        returns_files: bool = False,
    ) -> Map[Any]:
        """Submits an array of jobs that share the calls evenly."""
        folder, wanted = self.folder_version(fields), self.requires(fields)
        if calls_per_job is not None:
            jobs = -(-len(calls) // max(calls_per_job, 1))
        else:
            places, cores = self.places(wanted), self.places({})
            jobs = len(calls) if wanted.get("gpus") else min(len(calls), max(places, ROUNDS * cores))
        id = self.send(split(calls, jobs), folder, fields, key=key, array=True, returns_files=returns_files)["id"]
        return self._followed_map(id, len(calls), jobs, folder if returns_files else None)

    def send(
        self,
        members: Sequence[Sequence[PackedCall]],
        folder: FolderVersion,
        fields: Fields,
        *,
        key: str | None = None,
        array: bool = False,
        returns_files: bool = False,
    ) -> Submitted:
        """Submits one job, or an array with a job for each of `members`. Returns the response."""
        key, start = key or new_key(), self.in_folder(folder.fields)
        top, cwd = (self.working_dir or Path()).resolve(), start.get("cwd", "")
        files = watch_settings(folder, self.job_fields(fields), cwd) if returns_files else None
        pickled = packed(members, import_paths(top, top / cwd) if start else [], files)
        body: Record = {"name": members[0][0].function.name, "no_retry_exit_codes": [RAISED]}
        body |= self.job_fields(fields)
        if body.get("grid") is not None:
            raise InvalidInput("grid", "fills the placeholders of a command; for a function, use `Client.map`")
        body |= {**start, "command": ["p2p-call", *(self._python or python_command(body, cwd))], "stdin": pickled.stdin}
        if array:
            body["array"] = f"0-{len(members) - 1}"
            body["env"] = {**body.get("env", {}), CALLS: str(sum(map(len, members)))}
        if not pickled.files:
            return self._post_job(body, key)
        # The name follows from the key, so that a repeated submit has the same body.
        tree, name = send_files(self.connection, pickled.files), temporary_name(sha256(key.encode()).hexdigest())
        named = {"name": name, "root": tree.root, "size": tree.size, "files": tree.files, "kind": "calls"}
        self.connection.post("/files", named)
        try:
            inputs = {**body.get("inputs", {}), Path(cwd, FOLDER).as_posix(): name}
            return self._post_job({**body, "inputs": inputs}, key)
        finally:
            try:
                self.connection.delete(f"/files/{name}")  # the jobs keep what they need
            except CoordinationError as error:  # must not replace the outcome of the submit
                log.warning("the temporary files %s may remain (see p2pctl files drop): %s", name, error)

    def in_folder(self, folder: Record) -> Record:
        """The fields that start a job in the same subdirectory of the working directory as this process."""
        if not folder or self.working_dir is None:
            return {}
        top, here = self.working_dir.resolve(), Path.cwd()
        inside = here != top and here.is_relative_to(top)
        return {**folder, **({"cwd": here.relative_to(top).as_posix()} if inside else {})}

    def job_fields(self, fields: Fields) -> Record:
        """The part of a job's request body that follows from these fields and the client's."""
        return body_of({**self._fields, **fields})

    def requires(self, fields: Fields) -> Record:
        """The `requires` of this client's jobs with these fields."""
        return dict(self.job_fields(fields).get("requires", {}))

    def has_started(self, job: str, *, fresh: bool = False) -> bool:
        """Whether a job has had an attempt. Unless `fresh`, a negative answer may be STARTED_SECONDS old."""
        if time.monotonic() - self._started[0] > STARTED_SECONDS:
            self._started = (time.monotonic(), {})
        known = self._started[1]
        if job not in known or (fresh and not known[job]):
            known[job] = get_record(self.connection.get, job)["attempt"] > 0
        return known[job]

    def places(self, wanted: Record) -> int:
        """How many jobs with these requirements the CPUs of an idle cluster could run concurrently."""
        key = json.dumps(wanted, sort_keys=True)
        if key not in self._places or time.monotonic() - self._places[key][0] > PLACES_SECONDS:
            cpus = max(float(wanted.get("cpus", 1.0)), 0.01)
            nodes = self.connection.get("/nodes")["nodes"].values()
            offers = ((node.get("resources") or {}).get("cpus", 0) for node in nodes if node["state"] == "alive")
            self._places[key] = (time.monotonic(), max(sum(int(offer / cpus) for offer in offers), 1))
        return self._places[key][1]

    def _post_job(self, body: Record, key: str | None) -> Submitted:
        if body.get("outputs") and "working_dir" in body and (folder := self._folder()):
            folder.check_outputs(body)
        response = as_submitted(self.connection.post("/jobs", body, key=key))
        if response.get("cached"):
            log.info("the job is unchanged, so %s is reused", response["id"])
        for warning in response.get("warnings", ()):
            log.warning("%s", warning)
        return response

    def _followed(self, id: str, *, is_call: bool, folder: FolderVersion | None = None) -> Job[Any]:
        job: Job[Any] = Job(self, id, is_call=is_call, folder=folder)
        self.watcher.add(id, job.ended)
        return job

    def _followed_map(self, id: str, calls: int, jobs: int, folder: FolderVersion | None = None) -> Map[Any]:
        mapped: Map[Any] = Map(self, id, [*map(len, split(range(calls), jobs))], folder=folder)
        self.watcher.add(id, mapped.ended)
        return mapped

    # -- submitted jobs ------------------------------------------------------------------------------------------------

    def job(self, id: str) -> Any:
        """The `Job`, `Map` or `Runs` with this id, which any client may have submitted. For the `job` of an executor's
        future, the result is that of the future's call, although its worker runs other calls too.

        For a worker's id from anywhere else, such as another program, `result()` waits until the worker exits. It
        returns the value of its only call or a list of all values, and raises `Failed` if they were too large to keep.
        """
        if not id:
            raise InvalidInput("id", "is empty; an executor's future has a job only once a worker has taken its call")
        if (call := call_of(id)) is not None:
            return Job(self, id, is_call=True).following(call)
        record = get_record(self.connection.get, id)
        if "counts" not in record:
            return self._followed(record["id"], is_call=record["command"][:1] == ["p2p-call"])
        if "grid" in record or record.get("component"):
            runs = Runs(self, record["id"], record["count"], indexes.parse(str(record["array"])).at(0))
            self.watcher.add(runs.id, runs.ended)
            return runs
        return self._followed_map(record["id"], int(record["env"].get(CALLS, record["count"])), record["count"])

    def members(self, array: str) -> Iterator[AnyRecord]:
        """The records of the array's members that have been created so far."""
        return members_of(self.connection.get, array)

    def wait(self, jobs: Futures[T], timeout: float | None = None) -> None:
        """Waits until all jobs have finished, successfully or not. Raises TimeoutError."""
        deadline = None if timeout is None else time.monotonic() + timeout
        for future in self.showing(all_of(jobs)):
            left = None if deadline is None else max(deadline - time.monotonic(), 0.0)
            if futures.wait([future], left).not_done:
                raise TimeoutError(f"not all jobs have finished after {timeout:g} s")

    def as_completed(self, jobs: Futures[T], timeout: float | None = None) -> Iterator[futures.Future[T]]:
        """Yields each future when it finishes."""
        yield from self.showing(all_of(jobs), futures.as_completed(all_of(jobs), timeout))

    def cancel(self, job: Named, reason: str = "operator") -> bool:
        """Cancels a job, or all jobs of a map. Returns False if it had already finished."""
        try:
            self.connection.post(f"/jobs/{quote(_id(job), safe='')}/cancel", {"reason": reason})
            return True
        except Refused as error:
            if error.status != 409:
                raise
            return False

    def logs(self, job: Named, *, stream: str = "stdout", follow: bool = False) -> Iterator[str]:
        """Yields the log lines of a job's latest attempt. With `follow`, continues until the attempt finishes. If the
        attempt is lost with its node, warns that its log is incomplete, and with `follow` continues with the next
        attempt. It also warns if the limit on logs has dropped lines."""
        id, attempt = _id(job), None
        while True:
            warn = cache(partial(warnings.warn, stacklevel=5))  # each warning is given once
            source = LogStream(self.connection, id, warn, stream=stream, follow=int(follow), attempt=attempt, offset=0)
            yield from self._lines(source, follow=follow)
            if not (follow and source.cut_off):
                return
            attempt = source.attempt + 1
            while (record := get_record(self.connection.get, id))["attempt"] < attempt:
                if record["finished_at"] is not None:
                    return
                time.sleep(AGAIN_SECONDS)

    @staticmethod
    def _lines(source: LogStream, *, follow: bool) -> Iterator[str]:
        failing_since, notify = math.inf, cache(log.warning)

        def on_failure(error: CoordinationError) -> None:
            nonlocal failing_since
            if follow and isinstance(error, NodeUnreachable):
                failing_since = time.monotonic()  # the job continues while no node is reachable
            elif source.attempt:
                failing_since = min(failing_since, time.monotonic())
            if not 0 <= time.monotonic() - failing_since <= LOST_NODE_SECONDS:
                raise error
            if concerns_another_node(error):
                notify("the node of attempt %d is unreachable; retrying", source.attempt)
            time.sleep(AGAIN_SECONDS)

        rest = bytearray()
        for chunk in source.read(on_failure):
            failing_since = math.inf
            rest += chunk
            if b"\n" in chunk:
                *lines, rest = rest.split(b"\n")
                yield from (line.decode("utf-8", "replace") + "\n" for line in lines)
        if rest:
            yield rest.decode("utf-8", "replace")

    def reports(self, job: Named, after: float | None = None) -> list[Record]:
        """A job's reports, or only those after a time: ``[{"at", "attempt", "numbers"}]``."""
        found: list[Record] = []
        while True:
            query = "" if after is None else f"?{urlencode({'after': after})}"
            page = self.connection.get(f"/jobs/{quote(_id(job), safe='')}/reports{query}")
            found += page["reports"]
            if not page["more"]:
                for warning in page.get("warnings", ()):
                    warnings.warn(f"the reports of {_id(job)}, {warning}", stacklevel=2)
                return found
            after = page["reports"][-1]["at"]

    def results(
        self, *jobs: Named, sort: str | None = None, desc: bool = False, metrics: Sequence[str] = ()
    ) -> list[Record]:
        """One flat row for each run of these jobs and arrays, for ``pandas.DataFrame(rows)``. The keys are the columns
        of ``p2pctl results --csv``, and the arguments are its options. Runs that were deleted cause a warning."""
        names = [metrics] if isinstance(metrics, str) else metrics
        found = self.connection.get(result_rows.path([*map(_id, jobs)], sort=sort, desc=desc, metrics=names))
        for warning in found["warnings"]:
            warnings.warn(warning, stacklevel=2)
        columns, rows = result_rows.flat(found)
        return [dict(zip(columns, row, strict=True)) for row in rows]

    def events(self, jobs: Iterable[Named] | None = None, *, group: str | None = None) -> Iterator[Record]:
        """Yields future events of the whole cluster, or only those of these jobs or this group. After a failover, job
        events resume from the new node's recent history. Events about nodes are each node's own observations, so they
        may differ or repeat.
        """
        return follow_events(self.connection, None if jobs is None else [*map(_id, jobs)], group)

    def fetch(
        self,
        job: Named,
        into: str | Path,
        *,
        include: str | Iterable[str] = (),
        exclude: str | Iterable[str] = (),
        checkpoints: bool = False,
        attempt: int | None = None,
        overwrite: bool = False,
    ) -> Path:
        """Downloads a job's outputs, or its newest files if it has not completed, as ``p2pctl fetch`` does with the
        options of the same names. Each job of a map gets a folder ``into/INDEX``. Files that you changed or created
        stay as they are.

        After downloading what it can, it raises `IncompleteFetch` if such a file was in the way, or
        if a finished job lacks its result. To ask for the files of a failed job, pass `attempt`. An unfinished job only
        causes a warning of the logger ``p2p.client``. A folder that has another job's files raises FileExistsError,
        unless you pass `overwrite`."""
        selection = PathSelection(*([given] if isinstance(given, str) else given for given in (include, exclude)))
        fetch(
            self.connection,
            _id(job),
            Path(into),
            selection,
            AttemptChoice(attempt, checkpoints=checkpoints),
            overwrite=overwrite,
        )
        return Path(into)

    def file(self, job: Named, path: str) -> bytes:
        """The content of one of a job's output files."""
        with self.connection.stream(f"/jobs/{quote(_id(job), safe='')}/files/{quote(path)}", silence=60.0) as response:
            return response.read()

    def showing(self, waited: Sequence[futures.Future[Any]], yielded: Iterable[Any] | None = None) -> Iterator[Any]:
        """Yields the items of `yielded`, or else the futures, with a progress bar if that is enabled."""
        return with_progress(waited if yielded is None else yielded, waited, self._progress)


def _tell_joblib() -> None:
    """Registers the joblib backend if the program has imported joblib."""
    if "joblib" in sys.modules:
        from p2p.client.joblib_backend import register

        register(Client)


def _id(job: Named) -> str:
    return job if isinstance(job, str) else job.id


def all_of(jobs: Futures[T]) -> list[futures.Future[T]]:
    if isinstance(jobs, futures.Future):
        return [jobs]
    return list(jobs.calls) if isinstance(jobs, Map) else list(jobs)


def _pickled(values: Iterable[Any]) -> Iterator[bytes]:
    """Pickles each value. The value of a `repeat` is pickled only once."""
    if isinstance(values, repeat):
        pickled = b""
        for value in values:
            pickled = pickled or dumps(value)
            yield pickled
    else:
        yield from map(dumps, values)


_tell_joblib()
