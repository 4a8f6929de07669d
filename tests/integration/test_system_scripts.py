"""One chain on real Kafka, whose trainers are scripts under torchrun: DDP on two hosts, FSDP2, and a Trainer."""

import os
import shlex
import subprocess
from contextlib import closing
from pathlib import Path

import numpy as np
import psutil
import pytest

from flobc import DataSource, TrainSettings, get_task
from flobc.chain.certified_models import read_model
from flobc.chain.readers import open_chain
from flobc.learning.learners.port import DataPlan
from flobc.learning.task_api.model_spec import build_step_coding
from flobc.numerics.codecs.chunking import decode_update
from flobc.runtime.problems import read_problems
from tests.support.learners import train_on
from tests.support.system import whole_system
from tests.support.warm_python import warm_python

pytestmark = [pytest.mark.slow, pytest.mark.turn(0)]

TASK = f"script:{Path(__file__).parents[1]}/support/scripts/language_model.py {{index}}"
OPTIONS = "--trainers 3 --validators 1 --steps 4 --codec int16 --no-encryption --round-timeout 20s"
LAUNCHER = """
while [ -e held ]; do sleep 0.1; done
on_two_hosts="env GLOO_SOCKET_IFNAME=wire torchrun --nnodes 2 --master-addr 10.9.0.1"
case $FLOBC_SCRIPT_ROLE-$FLOBC_SCRIPT_INDEX-of-$FLOBC_SCRIPT_COUNT in
trainer-0-of-3)
    ip netns exec {hosts[1]} $on_two_hosts --node-rank 1 "$1" /not/shared "${{@:3}}" &
    exec ip netns exec {hosts[0]} $on_two_hosts --node-rank 0 "$@";;
trainer-*)
    export GLOO_SOCKET_IFNAME=lo
    exec torchrun --standalone --local-addr 127.0.0.1 --nproc-per-node 2 --no-python {python} "$@";;
*) exec {python} "$@";;
esac
"""


@pytest.fixture
def hosts():
    """Two network namespaces with one link between them."""
    names = [f"flobc-{os.getpid()}-{side}" for side in "ab"]
    commands = [f"ip netns add {name}" for name in names]
    commands.append(f"ip -n {names[0]} link add wire type veth peer name wire netns {names[1]}")
    for number, name in enumerate(names, 1):
        commands += [f"ip -n {name} {each}" for each in (f"addr add 10.9.0.{number}/24 dev wire", "link set wire up")]
        commands.append(f"ip -n {name} link set lo up")
    try:
        if subprocess.run(" && ".join(commands), shell=True, check=False).returncode:
            pytest.skip("needs root and iproute2, for network namespaces")
        yield names
    finally:
        subprocess.run("; ".join(f"ip netns delete {name}" for name in names), shell=True, check=False)


def list_ranks(system, name):
    processes = psutil.Process(system.get_process(name).pid).children(recursive=True)
    return sorted((each for each in processes if "RANK" in each.environ()), key=lambda each: each.environ()["RANK"])


def count_updates(system):
    with closing(open_chain(system.root)) as reader:
        return len(reader.block(reader.height).body.headers)


def test_scripts_with_two_ranks_train_one_chain_and_return_after_a_rank_is_killed(
    hosts, tmp_path, monkeypatch, kafka_address
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("FLOBC_LAUNCHER", "bash launcher.sh")
    Path("paused").touch()
    with warm_python(
        "transformers:Trainer", "transformers:LlamaForCausalLM", "flobc.learning.frameworks.script.exchange"
    ) as python:
        Path("launcher.sh").write_text(LAUNCHER.format(hosts=hosts, python=shlex.join(python)))
        with whole_system(
            tmp_path / "system", ("--task", TASK, *OPTIONS.split()), ledgers=1, kafka=kafka_address
        ) as system:
            system.wait_until("six ranks at their first step", lambda: len(list(Path().glob("waiting-*"))) == 6, 280)
            ranks = [list_ranks(system, f"trainer-{index}") for index in range(3)]
            assert list(map(len, ranks)) == [2, 2, 2]
            assert len({Path(f"/proc/{rank.pid}/ns/net").readlink() for rank in ranks[0]}) == 2
            Path("paused").unlink()
            system.wait_for_height(3)

            Path("held").touch()
            ranks[1][1].kill()
            folder = system.root / "nodes" / "trainer-1"
            system.wait_until(
                "the cause", lambda: "a rank was killed by SIGKILL" in str(read_problems(folder, "not-taking-part"))
            )
            system.wait_until("a block of the two others", lambda: count_updates(system) == 2)
            with system.paused("trainer-0", "trainer-2"):  # or hundreds of rounds would pass during the start
                Path("held").unlink()
                system.wait_until(
                    "the new start", lambda: "SIGKILL" not in str(read_problems(folder, "not-taking-part"))
                )
            system.wait_until("a block of all three", lambda: count_updates(system) == 3)
            Path("paused").touch()
            assert system.check().complete
            with closing(open_chain(system.root)) as reader:
                coding = build_step_coding(reader.genesis)
                models = [read_model(reader, height) for height in range(3)]
                payloads = [
                    [reader.payload(each.update_id) for each in reader.block(h).body.headers] for h in (1, 2, 3)
                ]
        assert not psutil.wait_procs([rank for pair in ranks for rank in pair], timeout=60)[1]

        Path("paused").unlink()
        monkeypatch.setenv("FLOBC_LAUNCHER", shlex.join(python))
        with closing(task := get_task(TASK)):
            trainers = task.open(DataPlan(DataSource(), 3)).trainers
            for model, published in zip(models, payloads, strict=True):
                updates = [
                    decode_update(each.chunks, coding.layout, coding.codec, coding.chunk_size).update
                    for each in published
                ]
                for index in range(3):
                    alone = train_on(trainers[index], model, TrainSettings(epochs=None, steps=4)).model - model
                    error = min(np.linalg.norm(update - alone) for update in updates) / np.linalg.norm(alone)
                    print(f"trainer {index} differs from a single process by {error:.1e} of its update")
                    assert error < 1e-3
