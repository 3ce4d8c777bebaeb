"""Decides with which rights a URL input is downloaded.

A confined job gets none of the node's credentials, and no address at which a machine trusts its own processes.
`confined_fetch` enforces that. Each kind of access has its own entries in the cache, or a job would get what another
was allowed to download.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple
from urllib.parse import urlsplit

from p2p.filestore.remote_fetch import is_remote, shown
from p2p.system.reach import Reach
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.hooks import Denied
from p2p.worker.inputs.url_scope import SERVER_VARIABLES

_AZURE = ("AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_SAS_TOKEN")
_S3 = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
_CREDENTIALS = {"s3": _S3, "hf": ("HF_TOKEN",), "az": _AZURE, "abfs": _AZURE}  # that a job can bring
_ANONYMOUS = {"FSSPEC_S3": {"anon": True}, "FSSPEC_GCS": {"token": "anon"}, "FSSPEC_ABFS": {"anon": True}}
_OF_MACHINE = re.compile(
    r"PATH|LD_LIBRARY_PATH|LANG|LC_\w+|(?i:no_proxy)|SSL_CERT_(FILE|DIR)|\w+_CA_BUNDLE|AWS_(DEFAULT_)?REGION|"
    r"AZURE_STORAGE_ACCOUNT_NAME|HF_HUB_(DISABLE_XET|\w+_TIMEOUT)"
)


class UrlAccess(NamedTuple):
    scope: str = ""  # part of the key in the cache; empty for the node's own rights
    credentials: Mapping[str, str] = MappingProxyType({})  # the job's own
    reach: Reach | None = None  # for a file of the host

    def environment(self, node: Mapping[str, str]) -> dict[str, str]:
        """The variables of a confined download."""
        env = {
            name: value
            for name, value in node.items()
            if _OF_MACHINE.fullmatch(name) or SERVER_VARIABLES.fullmatch(name)
        }
        env["AWS_EC2_METADATA_DISABLED"] = "true"
        return {**env, **(self.credentials or {name: json.dumps(value) for name, value in _ANONYMOUS.items()})}


OF_NODE, PUBLIC = UrlAccess(), UrlAccess("public")  # another node can download with these two


def of(job: LocalJob, url: str) -> UrlAccess:
    """Raises Denied. Blocks."""
    if not job.spec.confined:
        return OF_NODE
    if is_remote(url):
        return with_own_credentials(job, url) or PUBLIC
    if not url.startswith("file:///") or "::" in url:
        raise Denied(
            f"its input {shown(url)} could use the node's credentials. A confined job gets inputs from HTTP servers, "
            "cloud storage and file:///PATH; download it in the job"
        )
    if job.reach is not None and (denial := job.reach.denial(url.removeprefix("file://"))):
        raise Denied(f"its input {denial}")
    return UrlAccess(json.dumps([job.spec.user]), reach=job.reach)


def with_own_credentials(job: LocalJob, url: str) -> UrlAccess | None:
    """None if the job has none for this URL."""
    given = {**job.spec.env, **(job.secrets.values if job.secrets else {})}
    own = {name: given[name] for name in _CREDENTIALS.get(urlsplit(url).scheme, ()) if name in given}
    return UrlAccess(json.dumps([job.spec.user, own]), own) if own else None


def advice(url: str, access: UrlAccess) -> str:
    """For the message about a failed download."""
    if access == OF_NODE and url.startswith("hf://"):
        return ". A gated or private repository needs --secret HF_TOKEN"
    if access != PUBLIC or (scheme := urlsplit(url).scheme) in ("http", "https"):
        return ""
    names = _CREDENTIALS.get(scheme, ())[:2]
    remedy = f"give its own with --secret ({', '.join(names)})" if names else "download private files in the job"
    return f". A confined job does not get the node's credentials; {remedy}"
