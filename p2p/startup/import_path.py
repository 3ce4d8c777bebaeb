"""The import path of this project's programs: Python's own modules and this project's come before a user's.

People call `p2pctl` and start nodes in folders that have a ``json.py`` or a ``config`` of their own, or with such a
folder in ``PYTHONPATH``: those must not be imported in place of Python's or this project's. So this module is imported
before all others, and itself imports only `os` and `sys`.
"""

import os
import sys


def put_project_first() -> None:
    """Has Python look for modules in this project first, then where it does by default, and last in the folders of
    ``PYTHONPATH``; never in the working directory."""
    root = _root()
    from_environment = [_absolute(path) for path in os.environ.get("PYTHONPATH", "").split(os.pathsep) if path]
    paths = [path for path in sys.path if path and _absolute(path) not in from_environment]
    if sys.path[:1] in ([""], [_absolute(".")]) and paths[:1] == [_absolute(".")]:
        del paths[0]
    sys.path[:] = [root, *(path for path in paths if _absolute(path) != root), *from_environment]


def isolated_command(module: str) -> list[str]:
    """The command that runs ``main`` of one of this project's modules with this Python, whatever the caller has in its
    working directory or in ``PYTHONPATH``. Arguments may follow it."""
    paths = f"{_user_site_statement()}sys.path.insert(0, sys.argv.pop(1))"
    start = f"import sys; {paths}; from {module} import main; sys.exit(main())"
    return [sys.executable, "-I", "-c", start, _root()]


def _user_site_statement() -> str:
    """``-I`` hides the user's site-packages, which has the dependencies after ``pip install --user``."""
    folder = getattr(sys.modules.get("site"), "USER_SITE", None)
    if folder not in sys.path:
        return ""
    after_stdlib = "len([path for path in sys.path if '-packages' not in path])"
    return f"sys.path.insert({after_stdlib}, {folder!r}); "


def _root() -> str:
    return _absolute(f"{__file__}/../../..")


def _absolute(path: str) -> str:
    try:
        return os.path.abspath(path)  # noqa: PTH100
    except FileNotFoundError:  # the working directory is gone
        return path
