"""The variables that limit the thread pools of numerical libraries to a job's CPUs.

Without them each library starts a thread for every core of the machine, in every job.
"""

from __future__ import annotations

from p2p.worker.job_spec import ClaimedSpec

OPENMP = "OMP_NUM_THREADS"
NAMES = (
    OPENMP,
    "MKL_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "NUMBA_NUM_THREADS",
)
ENGINE = "p2p-engine"


def variables(spec: ClaimedSpec) -> dict[str, str]:
    """Empty unless the job has asked for a number of CPUs. The job's own variables must override the result."""
    cpus = spec.requires.get("cpus")
    if cpus is None or spec.slurm is not None:  # Slurm sets none of them
        return {}
    if OPENMP in spec.env:  # the other libraries follow it unless their own variable is set
        return {}
    if ENGINE in spec.command[:1]:  # Dask, Ray and torchrun divide the CPUs among their processes
        return {}
    return dict.fromkeys(NAMES, str(max(int(cpus), 1)))
