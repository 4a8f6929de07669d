"""Train a copy of one baseline once, and print its test results. This program runs in ``.bench/baselines``.

Usage: python -m bench.flower_baselines.runs BASELINE flower|chain SEED [OPTIONS OF flobc run]
"""

import json
import pickle
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.flower_baselines import data
from bench.peers import flower_quiet  # noqa: F401 - flower_quiet sets environment variables
from bench.support import processes

FOLDER = Path(__file__).resolve().parent
WRAPPER = FOLDER / "fedavgm_app"
TIMEOUT_S = 1_800


@dataclass(frozen=True)
class Setup:
    """How a baseline runs. ``config`` changes its configuration, and ``variables`` its environment."""

    clients: int
    rounds: int
    config: str
    variables: Mapping[str, str]


def seed_app(app: Path, seed: int) -> dict[str, str]:
    """Let the app start through ``seeded_apps.py``, and return the environment variable with the seed."""
    shutil.copy(FOLDER / "seeded_apps.py", app / app.name)
    project = app / "pyproject.toml"
    text = re.sub(r"\.(server|client)_app:app", r".seeded_apps:\1", project.read_text(encoding="utf-8"))
    project.write_text(text, encoding="utf-8")
    return {"BASELINE_SEED": str(seed)}


def set_up_fedprox(app: Path, seed: int) -> Setup:
    data.write_for_fedprox(app.parent / "images", train=2_000, test=2_000)
    algorithm = "num-server-rounds=10 fraction-fit=1.0 min-available-clients=10 num-clients=10 local-epochs=2"
    config = " ".join(f"algorithm.{each}" for each in algorithm.split())
    return Setup(10, 10, f'{config} dataset.path="{app.parent / "images"}"', seed_app(app, seed))


def set_up_fedavgm(app: Path, seed: int) -> Setup:
    config = (
        f"dataset=fmnist dataset._target_={data.__name__}.load_for_fedavgm +dataset.train=1200 +dataset.test=1000 "
        f"model=tf_example model._target_=bench.flower_baselines.seeded_model.build_model +model.seed={seed} "
        "strategy=fedavgm num_clients=2 num_rounds=8 num_cpus=2 "
        "noniid.concentration=1.0 server.reporting_fraction=1.0 server.momentum=0.7 client.batch_size=16 client.lr=0.03"
    )
    variables = {"FEDAVGM_OVERRIDES": config, "PYTHONPATH": str(app)}
    return Setup(2, 8, config, variables)


def set_up_fedbn(app: Path, seed: int) -> Setup:
    data.write_for_fedbn(app / "data", part=256, test=300)
    config = 'num-server-rounds=6 num-clients=2 to-include="MNIST,MNIST_M" fraction-evaluate=1.0'
    return Setup(2, 6, config, seed_app(app, seed))


SETUPS = {"fedprox": set_up_fedprox, "fedavgm": set_up_fedavgm, "fedbn": set_up_fedbn}


def call(command: Sequence[str], app: Path, environment: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(
        command, cwd=app, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    if done.returncode:
        raise SystemExit(f"{' '.join(command)} failed:\n{done.stdout[-2000:]}{done.stderr[-3000:]}")
    return done


def train_with_flower(app: Path, setup: Setup, environment: Mapping[str, str]) -> str:
    """Return the last accuracy and loss in the history that the baseline saves."""
    if app.name == "fedavgm":
        done = call([sys.executable, "-m", "fedavgm.main", *setup.config.split()], app, environment)
    else:
        if (app / "data").exists():
            install_with_data(app, environment)
        clients = ["--federation-config", f"num-supernodes={setup.clients}"]
        done = call(["flwr", "run", ".", "--stream", *clients, "--run-config", setup.config], app, environment)

    saved = [path for pattern in ("results*.pkl", "history.pkl") for path in app.parent.rglob(pattern)]
    if not saved or " 0 results" in done.stdout + done.stderr:
        raise SystemExit(f"Flower did not train {app.name}:\n{done.stdout[-3000:]}{done.stderr[-3000:]}")

    history = pickle.loads(saved[0].read_bytes())["history"]
    number, accuracy = (history.metrics_centralized or history.metrics_distributed)["accuracy"][-1]
    if isinstance(accuracy, dict):  # FedBN reports each domain, and all have the same number of test images
        accuracy = statistics.mean(accuracy.values())
    _, loss = (history.losses_centralized or history.losses_distributed)[-1]
    return f"accuracy {accuracy:.4f}, loss {loss:.6f} after {number} rounds"


def install_with_data(app: Path, environment: Mapping[str, str]) -> None:
    """Install the app as ``flwr run`` would, and link its data there. The app looks for it beside its own code."""
    call(["flwr", "build"], app, environment)
    (bundle,) = app.glob("*.fab")
    call(["flwr", "install", bundle.name], app, environment)
    (installed,) = Path(environment["FLWR_HOME"], "apps").iterdir()
    (installed / "data").symlink_to(app / "data")


def train_on_chain(app: Path, setup: Setup, environment: Mapping[str, str], options: Sequence[str]) -> str:
    """Return the test accuracy and loss of the last model, and how often the chain's defences acted."""
    task = f"flower:{WRAPPER}" if app.name == "fedavgm" else f"flower:. {setup.config}"
    members = [f"--trainers={setup.clients}", "--validators=1", f"--rounds={setup.rounds}", "--workers=1"]
    # The apps set global seeds, so that both sides draw the same numbers.
    command = [sys.executable, "-m", "flobc.cli.main", "run", "--task", task, "--task-noise=seeded", *members, *options]
    done = call([*command, "--dir", str(app.parent / "chain"), "--json"], app, environment)

    result = json.loads(done.stdout)
    backstops = done.stderr.count("  backstop: ")
    return (
        f"accuracy {result['test_accuracy']:.4f}, loss {result['test_loss']:.6f} after {setup.rounds} rounds; "
        f"{result['rejected']} updates rejected, backstop in {backstops} rounds"
    )


def main(baseline: str, side: str, seed: str, *options: str) -> None:
    with tempfile.TemporaryDirectory(prefix="baseline-", ignore_cleanup_errors=True) as folder:
        # Both sides get a copy, because the baselines write their results beside their code.
        app = Path(shutil.copytree(baseline, Path(folder, Path(baseline).name), ignore=shutil.ignore_patterns("*.pkl")))
        setup = SETUPS[app.name](app, int(seed))

        variables = {
            "FLWR_HOME": f"{folder}/flwr",
            "FLWR_DISABLE_RUNTIME_DEPENDENCY_INSTALLATION": "1",
            "HF_DATASETS_CACHE": f"{folder}/datasets",
            "HF_HUB_OFFLINE": "1",
            "OMP_NUM_THREADS": "1",
            "RAY_worker_niceness": "0",  # with the default, clients hardly run on a busy machine
            "TF_NUM_INTRAOP_THREADS": "1",
            "TF_NUM_INTEROP_THREADS": "1",
            **setup.variables,
        }
        with processes.marking(variables) as environment:
            if side == "flower":
                result = train_with_flower(app, setup, environment)
            else:
                result = train_on_chain(app, setup, environment, options)

    print(f"{app.name}, seed {seed}, {side}: {result}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
