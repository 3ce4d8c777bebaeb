"""Leaves out the additional sources of packages that do not exist or accept no connection. Blocks.

pip skips them, after several attempts for each package, whereas uv fails. NVIDIA's images, for example, name an index
that no longer exists (pypa/pip#14250).
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from p2p.features.environments.requirements.plan import CannotInstall, RequirementsPlan, local_path
from p2p.system.packages.pip_config import is_on, shown

CONNECT_SECONDS = 10.0
ATTEMPTS = 2
_LOGIN = re.compile(r"(?<=://)[^/]*@")


def leave_out(plan: RequirementsPlan, env: Mapping[str, str]) -> Iterator[str]:
    """Changes `plan`, and yields warnings. Raises CannotInstall for an index that is evidently private."""
    for option in ("find-links",) if is_on(plan.settings.get("no-index")) else ("extra-index-url", "find-links"):
        kept = []
        for source in dict.fromkeys(plan.listed(option)):
            if (path := local_path(source)) is not None:
                if os.path.lexists(Path(plan.folder, path)):
                    kept.append(source)
                elif source not in plan.node_sources:
                    yield f"{option} {path.removeprefix(f'{Path.cwd()}/')} does not exist, and was skipped as pip does"
            elif not (problem := _problem(source, plan.settings.get("proxy"), env)):
                kept.append(source)
            elif _LOGIN.search(source):
                raise CannotInstall(
                    f"the private index {shown([source])} accepts no connection from this node ({problem}). pip would "
                    "skip it, and might install public packages of the same names. Remove it if it is not needed"
                )
            else:
                yield (
                    f"{shown([source])} accepted no connection ({problem}) and was skipped, as pip does, so packages "
                    f"may have come from another index; to try it again, change {plan.file}"
                )
        plan.settings[option] = " ".join(kept)


def _problem(url: str, proxy: str | None, env: Mapping[str, str]) -> str | None:
    """Any response counts as a connection, and so does a rejected certificate."""
    import http.client  # these take long to import, and most builds have no additional index
    import ssl
    import urllib.error
    import urllib.request

    proxies = {"http": proxy, "https": proxy} if proxy else urllib.request.getproxies()
    if (
        env.get("UV_OFFLINE")
        or "all" in proxies
        or any(proxy_url.startswith("socks") for proxy_url in proxies.values())
    ):
        return None  # urllib would not take the installer's route
    opener = urllib.request.build_opener(urllib.request.ProxyHandler(proxies))
    for _ in range(ATTEMPTS):
        try:
            request = urllib.request.Request(_LOGIN.sub("", url), method="HEAD")  # noqa: S310 - the installer's URL
            opener.open(request, timeout=CONNECT_SECONDS).close()
        except urllib.error.URLError as error:
            if isinstance(error.reason, OSError) and not isinstance(error.reason, ssl.SSLError):
                problem = error.reason.strerror or str(error.reason)
                continue
        except (OSError, ValueError, http.client.HTTPException):
            pass  # the installer reports these
        return None
    return problem
