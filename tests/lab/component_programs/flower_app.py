"""A Flower App, for a SuperLink and its SuperNodes."""

import federated_task as task
from flwr.app import ArrayRecord, ConfigRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

server = ServerApp()
client = ClientApp()


@server.main()
def main(grid, _context):
    done, weights = task.load()
    FedAvg(fraction_evaluate=0, min_train_nodes=task.CLIENTS, min_available_nodes=task.CLIENTS).start(
        grid=grid,
        initial_arrays=ArrayRecord([weights]),
        num_rounds=task.ROUNDS - done,
        train_config=ConfigRecord({"resumed-after": done}),
        evaluate_fn=lambda number, arrays: task.save(done + number, arrays.to_numpy_ndarrays()[0]),
    )


@client.train()
def train(message, context):
    (weights,), config = message.content["arrays"].to_numpy_ndarrays(), message.content["config"]
    done = config["resumed-after"] + config["server-round"] - 1
    arrays = ArrayRecord([task.train(weights, context.node_config["partition-id"], done)])
    metrics = MetricRecord({"num-examples": task.EXAMPLES})
    return Message(RecordDict({"arrays": arrays, "metrics": metrics}), reply_to=message)
