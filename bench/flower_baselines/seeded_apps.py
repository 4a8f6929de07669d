"""The apps of a baseline, with seeded random generators. The benchmark copies this file into the baseline's package.

The baselines draw their first model and their batches without a seed. With the same random numbers on both sides, a
difference between Flower and a chain comes from the two systems alone.
"""

import os
import random

import numpy as np
import torch
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp

from .client_app import client_fn
from .server_app import server_fn


def seed_generators(*numbers):
    (seed,) = np.random.SeedSequence([int(os.environ["BASELINE_SEED"]), *numbers]).generate_state(1).tolist()
    random.seed(seed)
    np.random.seed(seed)
    torch.manual_seed(seed)


def build_server(context):
    seed_generators()
    return server_fn(context)


def seed_client(message, context, call_next):
    configs = message.content.config_records.values()
    rounds = [config[name] for config in configs for name in ("round", "current_round") if name in config]
    seed_generators(1 + int(context.node_config["partition-id"]), *rounds)
    return call_next(message, context)


server = ServerApp(server_fn=build_server)
client = ClientApp(client_fn, mods=[seed_client])
