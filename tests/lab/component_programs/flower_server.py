"""Flower's older ``start_server``, which many published programs use."""

import federated_task as task
from flwr.common import ndarrays_to_parameters
from flwr.server import ServerConfig, start_server
from flwr.server.strategy import FedAvg

done, weights = task.load()
strategy = FedAvg(
    fraction_evaluate=0,
    min_fit_clients=task.CLIENTS,
    min_available_clients=task.CLIENTS,
    initial_parameters=ndarrays_to_parameters([weights]),
    on_fit_config_fn=lambda number: {"done": done + number - 1},
    evaluate_fn=lambda number, arrays, _config: task.save(done + number, arrays[0]),
)
start_server(server_address="0.0.0.0:8080", config=ServerConfig(num_rounds=task.ROUNDS - done), strategy=strategy)
