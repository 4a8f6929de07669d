#!/bin/sh
# torch 2.13.0: on a CPU, torch.linalg.lstsq gives different results for the same input, even with one thread.
#
# The results of the default driver, gelsy, differ in their last bits from call to call. pykan 0.2.8 fits its first
# splines in this way, so two models with one seed have different weights.
# Workaround: pass `driver="gelsd"`, or call `torch.use_deterministic_algorithms(True)`; in pykan, `noise_scale=0`.
#
# Seen:
#   default is repeatable: False
#   gelsd is repeatable: True
#   default with deterministic algorithms is repeatable: True
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile torch==2.13.0
"$folder/venv/bin/python" - >"$folder/seen" 2>"$folder/log" <<'PYTHON' || { cat "$folder/log"; exit 1; }
import torch

torch.set_num_threads(1)
torch.manual_seed(0)
matrices, targets = torch.randn(32, 4, 6), torch.randn(32, 4, 1)
for name in ("default", "gelsd", "default with deterministic algorithms"):
    torch.use_deterministic_algorithms("deterministic" in name)
    driver = "gelsd" if name == "gelsd" else None
    results = [torch.linalg.lstsq(matrices, targets, driver=driver).solution for _ in range(500)]
    print(name, "is repeatable:", all(torch.equal(each, results[0]) for each in results))
PYTHON
cat "$folder/seen"
sed -n 's/^#   //p' "$0" | diff - "$folder/seen"
