"""Tune a chat model with FLoBC and with a plain federated loop with peft, in turn, and compare their costs.

    python -m bench chat_tuning               # CPU time by stage, and peak memory; about 2 minutes a pass
    python -m bench chat_tuning --validators  # a validator's cost in long rounds, and the rank of a wrong trainer

Two sites, each with a trainer and a validator, tune LoRA of rank 8 on a base in float32, for two rounds of 4 steps of 2
chats. FLoBC runs its two commands, each in a new process. Times and memory include all child processes.
"""

# Each process imports only what it measures.
# ruff: noqa: PLC0415

import argparse
import functools
import json
import os
import random
import statistics
import sys
import tempfile
import threading
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
SITES = ("north", "south")
WRONG = "wrong"
ROUNDS = 2
STEPS = 4
BATCH = 2
ANSWERS = {
    "is broken": "Please bring it to the workshop in room 12.",
    "is lost": "Fill in form L7, and we will send a new one.",
    "is too old": "Ask your manager to approve an upgrade.",
    "was stolen": "Call security at extension 400 right away.",
}
THINGS = ("laptop", "phone", "badge", "monitor", "headset", "keyboard", "tablet", "charger")
STAGES = ("start", "trainers", "validators", "tests", "the rest", "export", "all", "peak MiB", "test loss")
BARS = {"all": 2.0, "peak MiB": 1.2}
_timing = threading.local()


def write_chats(folder: Path, sites: tuple[str, ...], counts: dict[str, int], seed: int) -> None:
    """Write this many chats of each part for each site. The wrong site trains on the answers to other questions."""
    generator = random.Random(seed)
    faults = list(ANSWERS)
    folder.mkdir()

    for part, count in counts.items():
        lines = []
        for site in sites:
            shift = 1 if site == WRONG and part == "train" else 0
            for index in range(count):
                question = f"My {generator.choice(THINGS)} {generator.randrange(1000)} {faults[index % len(faults)]}."
                answer = ANSWERS[faults[(index + shift) % len(faults)]]
                messages = [{"role": "user", "content": question}, {"role": "assistant", "content": answer}]
                lines.append(json.dumps({"messages": messages, "site": site}) + "\n")
        (folder / f"{part}.jsonl").write_text("".join(lines))


def run_plain(name: str, stages: dict[str, float]) -> None:
    """Average the sites' adapters in each round, test the result, and save the last one."""
    import peft
    import torch
    import transformers

    tokenizer: Any = transformers.AutoTokenizer.from_pretrained(name)
    base = transformers.AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32)
    model = peft.get_peft_model(
        base, peft.LoraConfig(task_type="CAUSAL_LM", lora_alpha=16, target_modules="all-linear")
    )
    weights = [each for each in model.parameters() if each.requires_grad]

    collate = transformers.DataCollatorForSeq2Seq(tokenizer)
    data = defaultdict(list)
    for part in ("train", "test"):
        for record in map(json.loads, Path(f"chats/{part}.jsonl").read_text().splitlines()):
            tokens = tokenizer.apply_chat_template(record["messages"])["input_ids"]
            prompt = tokenizer.apply_chat_template(record["messages"][:1], add_generation_prompt=True)["input_ids"]
            example = {"input_ids": tokens, "labels": [-100] * len(prompt) + tokens[len(prompt) :]}
            data[record["site"] if part == "train" else part].append(example)

    def train(site: str, start: Any) -> Any:
        torch.nn.utils.vector_to_parameters(start.clone(), weights)
        optimizer = torch.optim.AdamW(weights, lr=1e-3)
        for _ in range(STEPS):
            model.train()(**collate(random.sample(data[site], BATCH))).loss.backward()
            torch.nn.utils.clip_grad_norm_(weights, 1.0)
            optimizer.step()
            optimizer.zero_grad()
        return torch.nn.utils.parameters_to_vector(weights).detach()

    def test() -> float:
        with torch.no_grad():
            batches = (collate(data["test"][at : at + BATCH]) for at in range(0, len(data["test"]), BATCH))
            return statistics.mean(float(model.eval()(**batch).loss) for batch in batches)

    vector = torch.nn.utils.parameters_to_vector(weights).detach()
    for _ in range(ROUNDS):
        vector = torch.stack([timed(train, "trainers", stages)(site, vector) for site in SITES]).mean(0)
        torch.nn.utils.vector_to_parameters(vector.clone(), weights)
        stages["test loss"] = timed(test, "tests", stages)()
    timed(model.save_pretrained, "export", stages)("adapter")


def timed(function: Any, stage: str, stages: dict[str, float]) -> Any:
    """Return a function that adds its CPU time to a stage. A training without a round is a validator's."""

    @functools.wraps(function)
    def call(*arguments: Any, **options: Any) -> Any:
        if vars(_timing).get("is_on"):  # an inner call belongs to the outer stage
            return function(*arguments, **options)

        times = os.times()
        stages.setdefault("start", time.process_time() + times.children_user + times.children_system)

        started_s = time.thread_time()
        _timing.is_on = True
        try:
            result = function(*arguments, **options)
        finally:
            _timing.is_on = False

        rounds = [getattr(argument, "round", None) for argument in arguments]
        is_reference = any(isinstance(number, int) and number == 0 for number in rounds)
        stages["validators" if is_reference else stage] += time.thread_time() - started_s
        return result

    return call


def run_flobc(arguments: list[str], stages: dict[str, float]) -> None:
    """Run a FLoBC command, and time the calls of its task."""
    from flobc.cli.main import main as flobc
    from flobc.host.process_memory import collecting_rarely

    with collecting_rarely():  # as when the command imports it
        from flobc.learning.tasks.chat_tuning import ChatTask

    methods = {"train": "trainers", "evaluate": "validators", "evaluate_with_metric": "validators", "measure": "tests"}
    for name, stage in methods.items():
        setattr(ChatTask, name, timed(getattr(ChatTask, name), stage, stages))

    sys.argv[1:] = arguments
    status = flobc()
    if status:
        sys.exit(status)


def measure(folder: Path, *arguments: str) -> dict[str, float]:
    """Return the stages of a new process, with the CPU seconds and the peak memory of it and its children."""
    environment = os.environ | {"OMP_NUM_THREADS": "1", "TOKENIZERS_PARALLELISM": "false"}
    environment["PYTHONPATH"] = str(Path(__file__).parents[1])
    command = [sys.executable, "-m", "bench.chat_tuning", "--child", *arguments]

    peak_bytes = 0
    with (folder / "out").open("w") as out, psutil.Popen(command, cwd=folder, env=environment, stdout=out) as child:
        while True:
            ended_pid, status, usage = os.wait4(child.pid, os.WNOHANG)
            if ended_pid:
                break
            with suppress(psutil.Error):
                family = [child, *child.children(recursive=True)]
                peak_bytes = max(peak_bytes, sum(process.memory_info().rss for process in family))
            time.sleep(0.1)
    if status:
        raise SystemExit(f"This failed: {' '.join(arguments)}")

    stages: dict[str, float] = json.loads((folder / "stages.json").read_text())
    stages["all"] = usage.ru_utime + usage.ru_stime
    stages["the rest"] = stages["all"] - sum(stages.get(name, 0) for name in STAGES[: STAGES.index("all")])
    return stages | {"peak MiB": max(peak_bytes >> 20, usage.ru_maxrss >> 10)}


def measure_run(folder: Path, model: str, options: str) -> dict[str, float]:
    """Return the stages of ``flobc run``."""
    common = f"run --data chats --partition-by site --rounds {ROUNDS} --workers 1 --dir run --json --quiet {options}"
    stages = measure(folder, *common.split(), "--model", model)
    return stages | {"test loss": json.loads((folder / "out").read_text())["test_loss"]}


def compare(root: Path, model: str, seeds: range) -> bool:
    """Print the medians of both programs, and return whether FLoBC is within the bars."""
    own_passes = []
    plain_passes = []
    for seed in seeds:
        folder = root / str(seed)
        folder.mkdir()
        write_chats(folder / "chats", SITES, {"train": 32, "validation": 8, "test": 4}, seed)

        options = f"--steps {STEPS} --batch-size {BATCH} --seed {seed}"
        own = measure_run(folder, model, options)
        export = measure(folder, "model", "export", "run", "--out", "model")
        own |= {"export": export["all"], "all": own["all"] + export["all"]}
        own["peak MiB"] = max(own["peak MiB"], export["peak MiB"])
        own_passes.append(own)
        plain_passes.append(measure(folder, "plain", model))

    print(f"{'CPU seconds':12}{'FLoBC':>10}{'plain':>10}")
    is_met = True
    for stage in STAGES:
        ours = statistics.median(stages.get(stage, 0) for stages in own_passes)
        plain = statistics.median(stages.get(stage, 0) for stages in plain_passes)
        verdict = ""
        if stage in BARS:
            verdict = f"  {ours / plain:.2f} times; at most {BARS[stage]}"
            is_met &= ours <= BARS[stage] * plain
        print(f"{stage:12}{ours:10.2f}{plain:10.2f}{verdict}")
    return is_met


def judge_validators(root: Path, model: str, seed: int) -> bool:
    """Print a validator's cost and the trainers' scores with 20 steps of 8 chats. Return whether both are as wanted."""
    from flobc.chain.offchain_metadata import load_sites
    from flobc.model_export.proof import read_folder_blocks

    write_chats(root / "chats", (*SITES, WRONG), {"train": 160, "validation": 160, "test": 4}, seed)
    stages = measure_run(root, model, f"--steps 20 --batch-size 8 --seed {seed}")
    measure(root, "model", "export", "run", "--out", "model")

    decisions = [each for block in read_folder_blocks(root / "model") for each in block.body.decisions]
    scores = {
        site.name: statistics.mean(each.score for each in decisions if each.trainer == site.trainer) / 1e6
        for site in load_sites(root / "run")
    }
    ranking = sorted(scores, key=lambda name: -scores[name])
    ratio = stages["validators"] / stages["trainers"]  # each site has one of each

    print(f"a validator costs {ratio:.2f} of a trainer; at most 0.5")
    print("mean scores:", ", ".join(f"{name} {scores[name]:.3f}" for name in ranking))
    print(f"the trainer with exchanged answers has rank {ranking.index(WRONG) + 1} of {len(ranking)}")
    return ratio <= 0.5 and ranking[-1] == WRONG


def main() -> int:
    """Run the benchmark. The status is 1 if a bar is missed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--model", default=MODEL, help="a name on the hub, or an absolute path")
    parser.add_argument("--passes", type=int, default=3)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--validators", action="store_true")
    parser.add_argument("--child", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)
    options = parser.parse_args()

    if options.child:
        stages: dict[str, float] = defaultdict(float)
        if options.child[0] == "plain":
            run_plain(options.child[1], stages)
        else:
            run_flobc(options.child, stages)
        Path("stages.json").write_text(json.dumps(stages))
        return 0

    with tempfile.TemporaryDirectory() as folder:
        if options.validators:
            is_met = judge_validators(Path(folder), options.model, options.seed)
        else:
            is_met = compare(Path(folder), options.model, range(options.seed, options.seed + options.passes))
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
