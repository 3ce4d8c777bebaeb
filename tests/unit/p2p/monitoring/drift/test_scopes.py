"""Every setting, and every variable that the leader's code reads, is either compared between voters or local."""

from __future__ import annotations

import re
from fnmatch import fnmatchcase

from config.settings import Section, Settings
from p2p.features.pools.joining import _INHERITED
from p2p.monitoring.drift import scopes
from tests.support.repository import ROOT

LEADERS_CODE = (
    "config/settings.py", "config/access.py", "coordination/**/*.py", "p2p/api/**/*.py", "p2p/access/*.py",
    "p2p/cluster/**/*.py", "p2p/raft/**/*.py", "p2p/loops/*.py", "p2p/monitoring/**/*.py", "p2p/node/*.py",
    "p2p/filestore/backup/*.py", "p2p/features/notifications/*.py", "p2p/features/pools/*.py",
    "p2p/features/pools/providers/**/*.py",
)  # fmt: skip
RUNS_ELSEWHERE = ("coordination/http/", "p2p/access/join_script.py", "p2p/features/pools/join_line.py")
READ = re.compile(r"""(?:environ|environment|(?<![.\w])env)(?:\.get\(|\[)"(\w+)"(?!\] =)|getenv\("(\w+)\"""")
# These use the environment as a whole, or by computed names, which `READ` cannot see.
REVIEWED = {
    "config/settings.py",
    "coordination/jobs/kinds.py",  # RINGRIFT_*_TIMEOUT
    "p2p/api/routes/package_settings.py",  # describes the environment of the node's own jobs
    "p2p/api/routes/withheld_variables.py",  # likewise
    "p2p/features/pools/providers/base.py",  # passes it to a provider's program
    "p2p/monitoring/alerting/delivery/command.py",  # passes it to alerts.command
    "p2p/monitoring/drift/watch.py",
}


def settings_fields():
    for name, field in Settings.model_fields.items():
        if isinstance(field.default, Section):
            yield from ((f"{name}.{key}", inner) for key, inner in type(field.default).model_fields.items())
        else:
            yield name, field


def test_every_setting_is_classified_once():
    classified = [*scopes.LEADER_SETTINGS, *scopes.POOL_SETTINGS, *scopes.LOCAL_SETTINGS]
    assert sorted(classified) == sorted(dict(settings_fields())), "list it in p2p/monitoring/drift/scopes.py"


def test_no_secret_setting_is_shown_and_no_path_is_compared():
    shown = (scopes.LEADER_SETTINGS | scopes.POOL_SETTINGS) - scopes.SECRET_SETTINGS
    assert not shown & {name for name, field in settings_fields() if re.search("SecretStr|Path", str(field.annotation))}


def test_settings_that_pools_inherit_are_not_local():
    assert not scopes.LOCAL_SETTINGS & {f"{section}.{name}" for section, names in _INHERITED.items() for name in names}


def test_every_variable_that_the_leader_reads_is_classified():
    files = {str(path.relative_to(ROOT)) for pattern in LEADERS_CODE for path in ROOT.glob(pattern)}
    code = {name: (ROOT / name).read_text() for name in files if not name.startswith(RUNS_ELSEWHERE)}
    code = {name: text for name, text in code.items() if "env" in text}
    read = {"".join(groups) for text in code.values() for groups in READ.findall(text)}
    patterns = (*scopes.LEADER_VARIABLES, *scopes.LOCAL_VARIABLES)
    assert "OTEL_SDK_DISABLED" in read
    assert {name for name in read if not any(fnmatchcase(name, pattern) for pattern in patterns)} == set()
    assert {name for name, text in code.items() if re.search(r"os\.(environ|getenv)", READ.sub("", text))} <= REVIEWED
