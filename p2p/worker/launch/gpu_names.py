"""Names a job's GPUs in ``CUDA_VISIBLE_DEVICES``, and explains failures that those names cause. Does no I/O.

A UUID always selects the right GPU. An index does so only while CUDA numbers the GPUs as NVML does, so a job that asks
for indexes gets UUIDs wherever that is in doubt. `coordination.leader.retrying.retry_decision` switches a job to
indexes.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from coordination.job_warnings import GPU_NAMES, UNPARSED_UUID, JobWarning
from coordination.jobs.names import model_pattern
from coordination.scheduling.fit import is_unasked_instance
from coordination.scheduling.gpu_uuids import is_unparsed_uuid, needs_index
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.gpu.devices import GpuReading, NodeGpuReading

ORDER, AS_NVML = "CUDA_DEVICE_ORDER", "PCI_BUS_ID"
_SHIFTED = "a GPU with a lower index is lost, inaccessible or in MIG mode, so an index might select the wrong GPU"
_INSTANCES = "it got MIG instances for lack of whole GPUs, and NCCL cannot use them"
_NO_SLOT = re.compile(r"No slot '\d+' specified on host 'localhost'")  # deepspeedai/DeepSpeed issue 5818


def variables(spec: ClaimedSpec, reading: NodeGpuReading | None) -> dict[str, str]:
    """Selects the job's GPUs for CUDA, and passes their nvidia-smi indexes if each has one."""
    env = {"CUDA_VISIBLE_DEVICES": ",".join(spec.gpus)}
    if spec.gpus and (gpus := _numbered(spec.gpus, reading)):
        env["P2P_GPU_INDEXES"] = numbers = ",".join(str(gpu.index) for gpu in gpus)
        is_wanted = spec.cuda_devices == "index" or any(map(needs_index, spec.gpus))
        if is_wanted and not _why_no_indexes(spec.gpus, reading):
            env |= {"CUDA_VISIBLE_DEVICES": numbers, ORDER: AS_NVML}
    return env


def warnings(spec: ClaimedSpec, reading: NodeGpuReading | None) -> list[JobWarning]:
    """How `variables` differ from what the job's author asked for."""
    if len(spec.gpus) > 1 and reading is not None:
        asked = model_pattern(model) if (model := spec.requires.get("gpu_model")) else None
        if any(is_unasked_instance(gpu.model, asked) for gpu in reading.gpus if gpu.uuid in spec.gpus):
            return [GPU_NAMES(f"{_INSTANCES} ({spec.spelling.option('--gpu-model', 'MIG')} avoids this warning)")]
    if spec.cuda_devices != "index":
        return []
    if why := _why_no_indexes(spec.gpus, reading):  # `run` asks for indexes, and must not always warn under MIG
        return [GPU_NAMES(f"it got UUIDs, because {why}")] if why == _SHIFTED else []
    changes = []
    if spec.switched_to_indexes:
        option = spec.spelling.option("--cuda-devices", "index")
        changes.append(f"it was run again with indexes, because it could not parse UUIDs ({option} saves that attempt)")
    if spec.env.get(ORDER, AS_NVML) != AS_NVML:
        changes.append(f"its {ORDER} was replaced by {AS_NVML}, which indexes require")
    return [GPU_NAMES(", and ".join(changes))] if changes else []


def explain(spec: ClaimedSpec, reading: NodeGpuReading | None, output: str) -> list[JobWarning]:
    """The warning for a failed attempt whose `output` shows that the names of its GPUs were the cause."""
    if is_unparsed_uuid(output):
        if why := _why_no_indexes(spec.gpus, reading):
            text = f"it needs indexes, which --cuda-devices index cannot give it here, because {why}"
            return [UNPARSED_UUID(text, node_lacks_indexes=True)]
        option = spec.spelling.option("--cuda-devices", "index")
        return [UNPARSED_UUID(f"it needs indexes, which it gets with {option}", node_lacks_indexes=False)]
    if _NO_SLOT.search(output):
        problem = "DeepSpeed rejected an index, as versions before 0.15.2 do unless the indexes start at 0"
        launcher = "torchrun" if spec.recurring else "--torchrun"
        return [GPU_NAMES(f"{problem}. Upgrade it and give it no --include, or start the script with {launcher}")]
    return []


def _numbered(uuids: Sequence[str], reading: NodeGpuReading | None) -> list[GpuReading]:
    """These GPUs, or none unless each has an index."""
    known = map(reading.by_uuid, uuids) if reading is not None else ()
    found = [gpu for gpu in known if gpu is not None and gpu.index is not None]
    return found if len(found) == len(uuids) else []


def _why_no_indexes(uuids: Sequence[str], reading: NodeGpuReading | None) -> str:
    if gpus := _numbered(uuids, reading):
        return _SHIFTED if any(gpu.shifted for gpu in gpus) else ""
    is_mig = any(uuid.startswith("MIG-") for uuid in uuids)
    return "a MIG instance has no index" if is_mig else "the node does not know the indexes of its GPUs"
