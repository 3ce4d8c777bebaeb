"""Only fleet commands import the SSH library."""

from __future__ import annotations

import subprocess
import sys


def test_other_commands_do_not_import_asyncssh() -> None:
    program = "import sys; from p2p.cli.main import main; main(['--help']); main(['cluster', 'leader', '--help']); "
    program += "sys.exit('asyncssh' in sys.modules or 'p2p.cli.commands.cluster' not in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True).returncode == 0
