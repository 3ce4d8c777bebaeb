"""Flower's older ``start_client``. The argument is the number of its partition."""

import sys

import federated_task as task
from flwr.client import NumPyClient, start_client


class Client(NumPyClient):
    def fit(self, parameters, config):
        return [task.train(parameters[0], int(sys.argv[1]), config["done"])], task.EXAMPLES, {}


start_client(server_address="127.0.0.1:8080", client=Client().to_client())
