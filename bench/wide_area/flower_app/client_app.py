"""Flower's client: it trains its shard with the same code as FLoBC's trainers."""

from __future__ import annotations

from flwr.app import Array, ArrayRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp

from bench.wide_area.tasks import fashion_training as training

app = ClientApp()


@app.train()
def train(message: Message, context: Context) -> Message:
    features, labels = training.load_examples(f"shard-{context.node_config['partition-id']}")
    vector = message.content["arrays"]["weights"].numpy()
    trained = training.train(vector, features, labels, int(message.content["config"]["server-round"]))
    content = {
        "arrays": ArrayRecord({"weights": Array(trained)}),
        "metrics": MetricRecord({"num-examples": len(labels)}),
    }
    return Message(content=RecordDict(content), reply_to=message)
