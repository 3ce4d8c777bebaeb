"""The entry point of ``p2pctl``: sets the import path, then calls `p2p.cli.main`."""

import gc

from p2p.startup.import_path import put_project_first

OBJECTS_A_COLLECTION = 100_000  # the garbage collector's threshold; the imports of `run` alone create over 50,000


def main() -> int:
    gc.set_threshold(OBJECTS_A_COLLECTION)
    put_project_first()
    from p2p.cli.main import main as run_command_line  # needs the import path

    code = run_command_line()
    gc.freeze()  # otherwise the interpreter scans every object several times while it exits
    return code
