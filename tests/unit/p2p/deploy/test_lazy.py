"""Only who gives an order to the fleet pays for ssh."""

from __future__ import annotations

import subprocess
import sys


def test_other_orders_do_not_load_asyncssh() -> None:
    program = "import sys; from p2p.cli.main import main; main(['--help']); main(['leader', '--help']); "
    program += "sys.exit('asyncssh' in sys.modules or 'p2p.cli.commands.cluster' not in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True).returncode == 0
