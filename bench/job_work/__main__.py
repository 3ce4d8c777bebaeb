"""How much work do three nodes do for a short job with files, alone and in the array of `bench.file_jobs`?

Usage: python -m bench.job_work [COMMIT]
"""

from __future__ import annotations

import argparse
from itertools import islice

from bench.file_jobs import JOBS, WARM_UP_JOBS, run_array, three_nodes
from bench.harness import ROOT, new_folder, report
from bench.job_work.counts import KINDS, PREFIX, by_kind, work_of_lone_jobs, work_so_far
from tests.support.platforms.builds import unpacked

LONE_JOBS = 20


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("commit", nargs="?", metavar="COMMIT", help="the build to run instead of this one")
    commit = flags.parse_args().commit
    tree = new_folder() if commit else ROOT
    if commit and not unpacked(commit, tree):
        flags.error(f"this clone does not have {commit}")
    with three_nodes(tree, PREFIX) as cluster:
        *_, lone_work = islice(work_of_lone_jobs(cluster), LONE_JOBS)
        run_array(cluster, "files", WARM_UP_JOBS)
        before = work_so_far(cluster)
        run_array(cluster, "files", JOBS)
        in_array = {kind: count / JOBS for kind, count in by_kind(work_so_far(cluster) - before).items()}
    alone = by_kind(lone_work)
    rows = []
    for kind in KINDS:
        rows.append((kind, f"{alone[kind]} alone, {in_array[kind]:.2f} in the array"))
        rows += [(f"  {name}", str(count)) for (its_kind, name), count in lone_work.items() if its_kind == kind]
    report("The work for one job with files", rows, {"bench": "job_work", "alone": alone, "in_array": in_array})


if __name__ == "__main__":
    main()
