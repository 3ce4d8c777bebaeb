"""The entry point of ``p2pctl``: sets the import path, then calls `p2p.cli.main`."""

from p2p.startup.import_path import put_project_first


def main() -> int:
    put_project_first()
    from p2p.cli.main import main as run_command_line  # needs the import path

    return run_command_line()
