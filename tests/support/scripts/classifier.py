"""A classifier with warm-up, dropout, checkpointing and a hook, trained for 12 steps by the library of the argument."""

# ruff: noqa: PLC0415 - each process imports only what it needs

import os
import sys

import torch
from safetensors.torch import save_file
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader, StackDataset, TensorDataset

import flobc

torch.manual_seed(3)
features = torch.randn(69, 6)
classes = (features[:, 0] > features[:, 1]).long()
train = DataLoader(TensorDataset(features[:48], classes[:48]), 8, shuffle=True)
held_out = DataLoader(TensorDataset(features[48:], classes[48:]), 7)


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.norm = nn.BatchNorm1d(6)
        self.body = nn.Sequential(nn.Linear(6, 16), nn.Dropout(0.3), nn.Tanh())
        self.head = nn.Linear(16, 2)
        self.counts = {"calls": 0}

    def forward(self, inputs, labels=None):
        logits = self.head(checkpoint(self.body, self.norm(inputs), use_reentrant=False))
        return logits if labels is None else {"loss": cross_entropy(logits, labels), "logits": logits}

    def limit(self):
        self.counts["calls"] += 1  # a warm-up that no library knows
        self.head.bias.data *= 1 - self.counts["calls"] / 100
        self.head.weight.data.clamp_(-0.2, 0.2)


def build_optimizer(model, warm_up):
    optimizer = torch.optim.AdamW(model.parameters(), 0.02)
    return optimizer, torch.optim.lr_scheduler.LinearLR(optimizer, 0.1, total_iters=warm_up)


def with_accelerate():
    from accelerate import Accelerator

    accelerator = Accelerator(gradient_accumulation_steps=2, cpu=True)
    network = Network()
    model, optimizer, schedule, loader = accelerator.prepare(network, *build_optimizer(network, 6), train)
    flobc.federate(model, optimizer, loader, accelerator.prepare(held_out), loss=cross_entropy)
    for _ in range(4):
        for inputs, labels in loader:
            with accelerator.accumulate(model):
                network.limit()
                accelerator.backward(cross_entropy(model(inputs), labels))
                optimizer.step()
                schedule.step()
                optimizer.zero_grad()
    return network.state_dict(), network.eval()(features[48:], classes[48:])["loss"]


def with_transformers():
    from transformers import Trainer, TrainerCallback, TrainingArguments

    class Limit(TrainerCallback):
        def on_step_end(self, *_, model, **__):
            model.limit()

    arguments = TrainingArguments(
        "out",
        max_steps=12,
        warmup_steps=6,
        learning_rate=0.02,
        gradient_accumulation_steps=2,
        use_cpu=True,
        save_strategy="no",
    )
    parts = [StackDataset(inputs=features[rows], labels=classes[rows]) for rows in (slice(48), slice(48, None))]
    trainer = Trainer(Network(), arguments, train_dataset=parts[0], eval_dataset=parts[1], callbacks=[Limit()])
    flobc.federate(trainer)
    trainer.train()
    return trainer.model.state_dict(), trainer.evaluate()["eval_loss"]


def with_lightning():
    import lightning

    class Data(lightning.LightningDataModule):
        def train_dataloader(self):
            return train

        def val_dataloader(self):
            return held_out

        def on_after_batch_transfer(self, batch, _):
            return 3 * batch[0] + 1, batch[1]

    class Module(Network, lightning.LightningModule):
        def training_step(self, batch):
            self.log("train_loss", loss := self(*batch)["loss"], on_epoch=True)
            return loss

        def validation_step(self, batch):
            self.last_loss = self(*batch)["loss"]
            self.log_dict({"val_loss": self.last_loss, "flat": 1.0})

        def on_train_batch_start(self, *_):
            self.limit()
            self.body[0].bias.requires_grad_(self.global_step < 6 or ranks > 1)  # DDP needs all its gradients

        def configure_optimizers(self):
            optimizer, warm_up = build_optimizer(self, 2)
            decay = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, self.trainer.estimated_stepping_batches)
            plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, "max", 0.7, patience=1)
            schedules = [{"scheduler": decay, "interval": "step"}, {"scheduler": plateau, "monitor": "flat"}]
            return [optimizer], [warm_up, *schedules]

    model = Module()
    ranks = int(os.environ.get("WORLD_SIZE", "1"))
    trainer = lightning.Trainer(
        accelerator="cpu",
        devices=ranks,
        max_steps=12,
        accumulate_grad_batches=2,
        gradient_clip_val=0.5,
        logger=False,
        enable_checkpointing=False,
    )
    flobc.federate(trainer)
    trainer.fit(model, Data())
    return model.state_dict(), trainer.validate(model, Data())[0]["val_loss"]


def with_keras():
    import keras
    from keras import layers

    keras.utils.set_random_seed(3)
    hidden = layers.SpectralNormalization(layers.Dense(16, kernel_regularizer="l2"))
    head = layers.Dense(2, "softmax", kernel_constraint=keras.constraints.MaxNorm(0.5))
    model = keras.Sequential([keras.Input([6]), layers.BatchNormalization(), hidden, layers.Dropout(0.3), head])
    rate = keras.optimizers.schedules.CosineDecay(0.002, 12, warmup_target=0.02, warmup_steps=6)
    model.compile(keras.optimizers.Adam(rate, gradient_accumulation_steps=2), "sparse_categorical_crossentropy")
    validation = (features[48:].numpy(), classes[48:].numpy())
    federation = flobc.federate(model, training=train, validation=validation)
    shrinking = keras.callbacks.LambdaCallback(
        on_epoch_begin=lambda epoch, _: head.bias.assign(head.bias / (epoch + 1))
    )
    model.fit(train, epochs=4, validation_data=validation, callbacks=[shrinking, federation])
    return {str(index): each.value.data for index, each in enumerate(model.weights)}, model.evaluate(*validation)


state, loss = globals()[f"with_{sys.argv[1]}"]()
if os.environ.get("RANK", "0") == "0" and "FLOBC_SCRIPT_ROLE" not in os.environ:
    save_file(state, "alone.safetensors", {"loss": str(float(loss))})
