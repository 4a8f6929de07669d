#!/bin/sh
# lightning 2.6.6, torch 2.13.0: with `max_steps`, the first epoch after a resume has a single batch.
#
# A training stops after a whole epoch of three batches, and `save_checkpoint` is called after `fit`. With `max_epochs`,
# the resumed training begins a new epoch. With `max_steps`, it keeps the batch counter: the next epoch has one batch,
# whose index 3 lies outside the loader. Schedulers and hooks count it as a whole epoch.
# Workaround: limit by `max_epochs`, or let a subclass's `max_steps` return -1 while the loops are restored.
#
# Seen, as (epoch, index of the batch):
#   max_epochs [(0, 0), (0, 1), (0, 2), (1, 0), (1, 1), (1, 2)]
#   max_steps [(0, 0), (0, 1), (0, 2), (1, 3)]
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile lightning==2.6.6 torch==2.13.0 numpy==2.4.6
"$folder/venv/bin/python" - "$folder/last.ckpt" >"$folder/seen" 2>"$folder/log" <<'PYTHON' || { cat "$folder/log"; exit 1; }
import sys

import lightning
import torch


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)

    def training_step(self, batch, index):
        seen.append((self.current_epoch, index))
        return self.layer(batch).sum()

    def on_train_epoch_end(self):
        self.trainer.should_stop = True

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)


quiet = dict.fromkeys(["logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"], False)
for limit in ("max_epochs", "max_steps"):
    seen = []
    for path in (None, sys.argv[1]):
        trainer = lightning.Trainer(accelerator="cpu", **{limit: 99}, **quiet)
        trainer.fit(Module(), torch.utils.data.DataLoader(torch.ones(3, 1)), ckpt_path=path)
        trainer.save_checkpoint(sys.argv[1])
    print(limit, seen)
PYTHON
cat "$folder/seen"
sed -n 's/^#   //p' "$0" | diff - "$folder/seen"
