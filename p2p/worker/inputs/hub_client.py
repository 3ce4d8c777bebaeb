"""Lists and downloads the files of a repository with ``huggingface_hub``. Only `hub_fetch` imports this."""

from __future__ import annotations

import difflib
import hashlib
import posixpath
import shutil
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from huggingface_hub import HfApi, constants
from huggingface_hub.errors import (
    GatedRepoError,
    HfHubHTTPError,
    HFValidationError,
    LocalEntryNotFoundError,
    RepositoryNotFoundError,
    RevisionNotFoundError,
)
from huggingface_hub.hf_api import RepoFile, RepoFolder

from coordination.job_warnings import first_of
from p2p.filestore.remote_fetch import MISNAMED, CannotFetch, shown
from p2p.worker.inputs import hub_urls
from p2p.worker.inputs.hub_listing import ARRIVING, FINISHED, HubFile, HubListing
from p2p.worker.inputs.hub_urls import Location

FILES_AT_ONCE = 8  # as in snapshot_download


class HubClient:
    """For one URL. The methods raise CannotFetch, and the library's errors."""

    def __init__(self, api: HfApi, url: str) -> None:
        self._api = api
        self._url = url

    def listing(self) -> HubListing:
        location, commit = self._resolve()
        return self._listing_at(location, commit)

    def unchanged_bytes(self, listing: HubListing, earlier_commit: str) -> int | None:
        """The size of the files that an earlier commit has too. None if the hub does not list that commit."""
        try:
            earlier = {file.id for file in self._listing_at(listing.location, earlier_commit).files}
        except (CannotFetch, HfHubHTTPError):
            return None
        return sum(file.size for file in listing.files if file.id in earlier)

    def download(self, listing: HubListing, folder: Path) -> None:
        """After a failure, the files that have started are still finished."""
        pool = ThreadPoolExecutor(FILES_AT_ONCE)
        try:
            for result in as_completed([pool.submit(self._download, listing, file, folder) for file in listing.files]):
                result.result()
        except LocalEntryNotFoundError as error:  # its message is about the cache, and hides the hub's response
            raise CannotFetch(f"{shown(self._url)}: {error.__cause__ or error}") from None
        finally:
            pool.shutdown(cancel_futures=True)

    def _download(self, listing: HubListing, file: HubFile, folder: Path) -> None:
        """The library gets an empty cache, because jobs can write to that of the host. It verifies no checksum."""
        cache = folder / ARRIVING / file.id
        location = listing.location
        link = self._api.hf_hub_download(
            location.name, file.path, repo_type=location.kind, revision=listing.commit, cache_dir=cache
        )
        content = Path(link).resolve()
        if content.stat().st_size != file.size or (file.sha256 and file.sha256 != _sha256_of(content)):
            raise CannotFetch(f"{shown(self._url)}: {file.path} arrived with the wrong size or checksum")
        content.rename(folder / FINISHED / file.id)
        shutil.rmtree(cache, ignore_errors=True)

    def _resolve(self) -> tuple[Location, str]:
        """The first meaning of the URL whose repository exists, and its current commit."""
        locations = hub_urls.locations(self._url)
        if not locations:
            raise self._misnamed("this is not the name of a repository. Write hf://ORG/MODEL[@REVISION][/PATH]")
        refusals: list[Exception] = []
        for location in locations:
            try:
                return location, self._commit(location)
            except HFValidationError as error:
                refusals.append(error)
            except HfHubHTTPError as error:
                if isinstance(error, GatedRepoError) or error.response.status_code not in (401, 403, 404):
                    raise
                refusals.append(error)
        if not _means_no_repository(refusals[0]):
            raise refusals[0]
        first = locations[0]
        for_dataset = ", and write a dataset as hf://datasets/ORG/NAME" if first.kind == "model" else ""
        raise self._misnamed(f"the hub shows no {first.kind} {first.name!r}. Check the spelling{for_dataset}")

    def _commit(self, location: Location) -> str:
        try:
            info = self._api.repo_info(
                location.name,
                repo_type=location.kind,
                revision=location.revision,
                timeout=constants.HF_HUB_ETAG_TIMEOUT,
            )
        except RevisionNotFoundError:
            problem = f"{location.name} has no branch, tag or commit {location.revision!r}"
            raise self._misnamed(f"{problem}. Check the spelling") from None
        if not info.sha:
            raise CannotFetch(f"{shown(self._url)}: the hub did not report a commit")
        return info.sha

    def _listing_at(self, location: Location, commit: str) -> HubListing:
        entries = self._entries_around(location, commit)
        files = {entry.path: _file_of(entry) for entry in entries if isinstance(entry, RepoFile)}
        try:
            inside, selected = hub_urls.select(location.path, sorted(files))
        except ValueError as error:
            raise self._misnamed(str(error)) from None
        if not selected:
            paths = [entry.path for entry in entries]
            similar = difflib.get_close_matches(location.path, paths) or paths
            examples = f" (its files include {first_of(similar)})" if similar else ""
            raise self._misnamed(f"no files found in {location.name}{examples}. Check the spelling")
        return HubListing(location, commit, inside, [files[path] for path in selected])

    def _entries_around(self, location: Location, commit: str) -> list[RepoFile | RepoFolder]:
        """All that the path can select. A whole dataset may be too large to list."""
        path = location.path
        if path and not hub_urls.has_wildcard(path):
            siblings = self._entries(location, commit, posixpath.dirname(path), recursive=False)
            if not any(isinstance(entry, RepoFolder) and entry.path == path for entry in siblings):
                return siblings
        return self._entries(location, commit, hub_urls.fixed_folder(path), recursive=True)

    def _entries(self, location: Location, commit: str, folder: str, *, recursive: bool) -> list[RepoFile | RepoFolder]:
        try:
            pages = self._api.list_repo_tree(
                location.name, folder, recursive=recursive, revision=commit, repo_type=location.kind
            )
            return list(pages)
        except HfHubHTTPError as error:
            if folder and error.response.status_code == 404:
                return []
            raise

    def _misnamed(self, problem: str) -> CannotFetch:
        return CannotFetch(f"{shown(self._url)}: {problem}", MISNAMED)


def _means_no_repository(error: Exception) -> bool:
    """A mirror may respond with a plain 404."""
    if isinstance(error, RepositoryNotFoundError | HFValidationError):
        return True
    return isinstance(error, HfHubHTTPError) and error.response.status_code == 404


def _file_of(entry: RepoFile) -> HubFile:
    return HubFile(entry.path, entry.size, entry.blob_id, entry.lfs.sha256 if entry.lfs else "")


def _sha256_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
