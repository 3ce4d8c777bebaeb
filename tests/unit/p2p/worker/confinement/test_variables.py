"""Which of the node's variables a confined job inherits."""

from __future__ import annotations

import pytest

from p2p.worker.confinement import variables

SETTINGS = """
NCCL_IB_PKEY=0x7fff NCCL_TUNER_CONFIG_FILE=/etc/tuner.conf OFI_NCCL_PROTOCOL=RDMA OFI_NCCL_MR_CACHE_DISABLE=1
FI_MR_CACHE_MONITOR=userfaultfd FI_MR_CACHE_MAX_SIZE=18446744073709551615 FI_EFA_MR_MAX_CACHED_COUNT=0
FI_CXI_PROV_KEY_CACHE=0 SLINGSHOT_VNIS=234,235 UCX_MEMTYPE_CACHE=n UCX_IB_RCACHE_MAX_REGIONS=inf UCX_IB_PKEY=auto
UCX_RKEY_PTR_SEG_SIZE=512k UCX_IB_SMKEY_BLOCK_SIZE=32m UCC_TLS=ucp OMPI_MCA_btl_openib_pkey=0x8001
OMPI_MCA_rcache_grdma_print_stats=1 PMIX_MCA_gds=hash PRTE_MCA_plm=ssh OPAL_PREFIX=/opt/hpcx/ompi
TORCH_NCCL_ASYNC_ERROR_HANDLING=1 TORCH_NCCL_CUDA_EVENT_CACHE=0 TORCH_CUDA_ARCH_LIST=9.0 TORCH_DISTRIBUTED_DEBUG=INFO
TORCHINDUCTOR_FX_GRAPH_CACHE=1 TRITON_PTXAS_PATH=/usr/bin/ptxas TRITON_LIBCUDA_PATH=/usr/lib NVSHMEM_HCA_LIST=mlx5_0:1
FI_OPX_PKEY=0x8001 CUDA_CACHE_DISABLE=1 CUBLAS_WORKSPACE_CONFIG=:4096:8 MLX5_SCATTER_TO_CQE=0 RDMAV_FORK_SAFE=1
"""
CREDENTIALS = """
NVIDIA_API_KEY=x NVIDIA_APIKEY=x NVIDIA_PKEY=x NCCL_AUTHTOKEN=x FI_CXI_COLL_MCAST_TOKEN=x FI_AUTH_KEY=1 FI_PKEY_SECRET=1
UCX_TLS_PKEY=0123456789abcdef0123456789abcdef UV_INDEX_PKEY_PASSWORD=x PIP_KEYRING_PROVIDER=import TORCH_HUB_PAT=x
TORCHINDUCTOR_REDIS_URL=redis://cache?password=x TRITON_KEY_ID=x TRITON_ACCOUNT=x TRITON_CLOUD_CREDENTIAL_PATH=/a
PMIX_MCA_psec_token=x PMIX_SERVER_URI=x NVSHMEM_PASS=x OFI_NCCL_URL=https://ann:x@host XLA_CACHE=https://host/?sig=x
"""
FOLDERS = """
CUDA_CACHE_PATH=/home/a PYTORCH_KERNEL_CACHE_PATH=kernels TRITON_CACHE_DIR=/a TRITON_HOME=/a TORCH_HOME=/a
TORCH_EXTENSIONS_DIR=/a TORCHINDUCTOR_CACHE_DIR=/a PYTHONPYCACHEPREFIX=/a PIP_CACHE_DIR=/a PIP_CONFIG_FILE=/a
UV_TOOL_DIR=/a PYTHONUSERBASE=/a
"""


def parsed(text: str) -> dict[str, str]:
    return dict(entry.split("=", 1) for entry in text.split())


def test_settings_of_gpu_and_fabric_libraries_are_inherited() -> None:
    assert variables.inherited(parsed(SETTINGS)) == parsed(SETTINGS)


@pytest.mark.parametrize("text", [CREDENTIALS, FOLDERS], ids=["credentials", "folders of the node's user"])
def test_private_variables_are_withheld(text: str) -> None:
    assert variables.inherited(parsed(text)) == {}
