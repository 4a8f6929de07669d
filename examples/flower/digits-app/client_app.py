"""Train and evaluate the model on the data of one client."""

import torch
from flwr.app import ArrayRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from model import build_model, load_part
from torch import Tensor, nn

app = ClientApp()


def prepare(message: Message, context: Context) -> tuple[nn.Module, Tensor, Tensor]:
    """Return the received model and the client's data."""
    model = build_model()
    model.load_state_dict(message.content["arrays"].to_torch_state_dict())
    return model, *load_part(int(context.node_config["partition-id"]), int(context.node_config["num-partitions"]))


@app.train()
def train(message: Message, context: Context) -> Message:
    """Train for one pass, with 16 digits per step."""
    model, pixels, labels = prepare(message, context)
    optimizer = torch.optim.SGD(model.parameters(), lr=float(context.run_config["learning-rate"]))
    for some_pixels, some_labels in zip(pixels.split(16), labels.split(16), strict=True):
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(some_pixels), some_labels).backward()
        optimizer.step()
    metrics = MetricRecord({"num-examples": len(labels)})
    return Message(RecordDict({"arrays": ArrayRecord(model.state_dict()), "metrics": metrics}), reply_to=message)


@app.evaluate()
def evaluate(message: Message, context: Context) -> Message:
    """Return the loss and the accuracy on the client's data."""
    model, pixels, labels = prepare(message, context)
    with torch.no_grad():
        outputs = model(pixels)
    loss = nn.functional.cross_entropy(outputs, labels).item()
    accuracy = (outputs.argmax(1) == labels).float().mean().item()
    metrics = MetricRecord({"eval_loss": loss, "eval_acc": accuracy, "num-examples": len(labels)})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)
