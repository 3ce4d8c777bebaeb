"""Optuna's gRPC storage proxy, in front of SQLite."""

from optuna.storages import get_storage, run_grpc_proxy_server

run_grpc_proxy_server(get_storage("sqlite:///study.db"), host="localhost", port=13000)
