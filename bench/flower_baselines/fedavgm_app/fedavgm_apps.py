"""A Flower app around the baseline FedAvgM, which is older than such apps.

Model, data, client and strategy are the baseline's own, from its package ``fedavgm``. The environment variable
``FEDAVGM_OVERRIDES`` holds the arguments that the baseline's own command would get.
"""

import os
from importlib.resources import files

import hydra
from fedavgm.client import generate_client_fn
from fedavgm.dataset import partition
from fedavgm.server import get_evaluate_fn
from flwr.clientapp import ClientApp
from flwr.server import ServerAppComponents
from flwr.serverapp import ServerApp
from numpy import random

with hydra.initialize_config_dir(str(files("fedavgm") / "conf"), version_base=None):
    config = hydra.compose("base", os.environ["FEDAVGM_OVERRIDES"].split())
random.seed(2020)
images, labels, test_images, test_labels, _, classes = hydra.utils.instantiate(config.dataset)
shards = partition(images, labels, config.num_clients, config.noniid.concentration)
build_client = generate_client_fn(shards, config.model, classes)


def build_server(context):
    model = hydra.utils.instantiate(config.model)
    evaluate = get_evaluate_fn(model, test_images, test_labels, config.num_rounds, classes)
    return ServerAppComponents(strategy=hydra.utils.instantiate(config.strategy, evaluate_fn=evaluate))


server = ServerApp(server_fn=build_server)
client = ClientApp(lambda context: build_client(context.node_config["partition-id"]).to_client())
