"""The node's variables that a confined job inherits. Others may be credentials, whatever their names are. Pure."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping

from p2p.runner.confinement.launcher import PREFIX
from p2p.runner.linux.processes import HOST_FOLDER

_INHERITED = re.compile(
    r"(PATH|LANG|LANGUAGE|TZ|TERM|SHELL|USER|LOGNAME|VIRTUAL_ENV|LD_LIBRARY_PATH|LIBRARY_PATH|CPATH|PKG_CONFIG_PATH"
    r"|CC|CXX|JAVA_HOME|PYENV_ROOT|MODULEPATH|SSL_CERT_(FILE|DIR)|\w+_CA_BUNDLE|GIT_CEILING_DIRECTORIES|P2P_NODE_PREFIX"
    r"|CONDA_(PREFIX|DEFAULT_ENV|EXE)|HF_ENDPOINT|HF_\w+_OFFLINE|\w+_NUM_THREADS|(?i:(https?|no|all)_proxy))$"
    r"|(LC|NVIDIA|PIP|UV)_|PYTHON"
)
# These name a secret, or a folder of the node's user in place of which the job has its own.
_WITHHELD = re.compile(r"TOKEN|PASSWORD|SECRET|KEY|AUTH|CREDENTIAL|CACHE|USERBASE|^UV_\w+_DIR$|CONFIG_FILE")
# The libraries for GPUs and fabrics. Unrelated products also have names that start with TORCH_ and TRITON_.
_OF_LIBRARIES = re.compile(
    r"(CUDA|CUBLAS|CUDNN|NVTE|OMP|MKL|ROCM|HIP|HSA|XLA|PYTORCH|TORCHINDUCTOR(?!_REDIS)|TORCHDYNAMO"
    r"|NCCL|OFI_NCCL|GLOO|NVSHMEM|UCX|UCC|FI|PSM[23]|HCOLL|SHARP_COLL|MLX5|IBV|RDMAV|OMPI|MPICH|(PMIX|PRTE)_MCA"
    r"|TORCH_(NCCL|GLOO|UCC|FR|DIST|DISTRIBUTED|SYMM|CUDA|CUDNN|BLAS|LINALG|ALLOW_TF32|CPP|SHOW))_"
    r"|TRITON_(PTXAS|CUOBJDUMP|NVDISASM|LIBCUDA|LIBDEVICE|CUDACRT|CUDART|CUPTI)\w*_PATH$"
    r"|(TRITON_(OVERRIDE_ARCH|F32_DEFAULT|DEFAULT_FP_FUSION|CACHE_AUTOTUNING)|TORCH_(LOGS|COMPILE_DISABLE)"
    r"|OPAL_PREFIX|TP_SOCKET_IFNAME|SLINGSHOT_(VNIS|DEVICES|SVC_IDS|TCS))$"
)
_PRIVATE = re.compile(r"TOKEN|PASSW|SECRET|KEY|AUTH|CREDENTIAL|_(PASS|PWD)(_|$)|CACHE_(DIR|PATH)", re.IGNORECASE)
# In a fabric, these keys name partitions and regions of memory. They and caches are set to a number or a word.
_FABRIC_KEY = re.compile(r"_(P|R|SM|PROV_)KEY(?=_|$)", re.IGNORECASE)
_PLAIN = re.compile(r"\d{1,20}|[\w.+-]{0,16}")
_LOGIN = re.compile(r"://[^/\s]*@")
_MARKS = ("P2P_JOB_ID", "P2P_ATTEMPT", "P2P_JOB_DIR", HOST_FOLDER)  # by which the runner knows a job's processes


def inherited(node: Mapping[str, str]) -> dict[str, str]:
    logins = with_logins(node)
    return {name: value for name, value in node.items() if _is_harmless(name, value) and name not in logins}


def with_logins(node: Mapping[str, str]) -> list[str]:
    """The proxies and package indexes that jobs would inherit if their addresses had no password."""
    return sorted(name for name, value in node.items() if _is_harmless(name, value) and _LOGIN.search(value))


def _is_harmless(name: str, value: str) -> bool:
    if not _OF_LIBRARIES.match(name):
        return _INHERITED.match(name) is not None and not _WITHHELD.search(name)
    if _PLAIN.fullmatch(value):
        return not _PRIVATE.search(_FABRIC_KEY.sub("", name))
    return not _PRIVATE.search(name) and "CACHE" not in name


def disguised(env: Mapping[str, str]) -> dict[str, str]:
    """The environment of the launchers in front of a command that gets `env`."""
    marks = {name: env[name] for name in _MARKS if name in env}
    return {**libraries(), **marks, **{PREFIX + name: value for name, value in env.items()}}


def libraries() -> dict[str, str]:
    """The only variable that the node's Python may need. An empty or relative entry could lead to the job's files."""
    folders = [folder for folder in os.environ.get("LD_LIBRARY_PATH", "").split(os.pathsep) if folder.startswith("/")]
    return {"LD_LIBRARY_PATH": os.pathsep.join(folders)} if folders else {}
