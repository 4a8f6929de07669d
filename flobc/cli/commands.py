"""The table of all commands and their arguments. ``MODULES`` names the module that executes each command.

Options that are parameters of a run come from their declarations (flobc/config/parameters.py). This module loads no
array library, so that ``--help`` and error messages about a command line appear quickly.
"""

from __future__ import annotations

import dataclasses

from flobc.cli import parser
from flobc.cli.keeping import ADDRESS, ADDRESSES, KEEPING, SYSTEM
from flobc.cli.learning import DATA_COMMANDS, OWN_DATA
from flobc.cli.parser import Argument, Command, CommandParser
from flobc.cli.privacy import PRIVACY
from flobc.config.parameters import PARAMETERS
from flobc.config.value_types import ValueType, accept_plain, digest, number, path, text, whole

DIR = path("DIR")
FILE = path("FILE")
PATH = path("PATH")
PLAN = path("PLAN")
COUNT = whole(1)
HEIGHT = whole(1, metavar="H")
WORKERS = whole(0, 1_024)
PORT = whole(0, 65_535, "PORT")
SECONDS = dataclasses.replace(number(above=True), metavar="SECONDS")
KEY = text("a public key of 64 hex digits or a file that holds one", metavar="KEY")
NAME = text("a name", metavar="NAME")
ANY = text("a path or an address", metavar="PATH")

GENESIS = Argument("--genesis", PATH, "the chain's genesis or directory", required=True)
SERVERS = (
    Argument("--kafka", ADDRESS, "Kafka's address, HOST:PORT"),
    Argument("--redis", ADDRESS, "Redis's address, HOST:PORT"),
    Argument("--ledgers", ADDRESSES, "gRPC addresses of ledgers, HOST:PORT,HOST:PORT"),
)


PLACE = (
    Argument("path", text("a path", metavar="PATH"), "a run or an exported chain (default: the newest run)"),
    Argument("--dir", text("a path", metavar="DIR"), "the same as PATH"),
)
READER = (
    Argument("--key", FILE, "key file of a validator or auditor, to read encrypted updates"),
    Argument("--secrets", PATH, "secrets of encrypted updates: a validator's FLOBC_DATA/secrets, or an auditor's file"),
)
_TLS = "ledgers over mutual TLS (PATH is then HOST:PORT,HOST:PORT)"
CHAIN = (
    *PLACE,
    Argument("--tls-ca", FILE, "PEM file of the certificate authority", group=_TLS),
    Argument("--tls-certificate", FILE, "PEM file of your certificate", group=_TLS),
    Argument("--tls-key", FILE, "PEM file of its key", group=_TLS),
)


def _read_noise_step(given: str) -> str:
    return f"noise_step:step={number().parse(given):g}"


_NOISE_STEP = Argument(
    "--noise-step",
    ValueType("X", "a number of at least 0", _read_noise_step),
    "the same as --attack noise_step:step=X: each trainer adds more noise than the previous trainer",
    name="attack",
    repeatable=True,
    group="attacks",
)
PARAMETER_OPTIONS = {
    item.name: Argument(
        item.flag,
        accept_plain(item.kind),
        item.description,
        name=item.name,
        repeatable=item.repeatable,
        group=item.group,
    )
    for item in PARAMETERS.values()
}
SERVICE_OPTIONS = tuple(PARAMETER_OPTIONS[name] for name, item in PARAMETERS.items() if not item.run_only)
RUN_ONLY = {item.flag: item.run_only for item in PARAMETERS.values() if item.run_only}
RUN_ONLY[_NOISE_STEP.flag] = PARAMETERS["attack"].run_only
RULES = tuple(PARAMETER_OPTIONS[name] for name, item in PARAMETERS.items() if item.is_of_chain)
_CLUSTER = "what to scale"
SCALED = (
    Argument("--dir", DIR, "a system that flobc up started on this machine", group=_CLUSTER),
    Argument("--release", NAME, "a Helm release on Kubernetes", group=_CLUSTER),
    Argument("--namespace", NAME, "its namespace", "default", short="-n", group=_CLUSTER),
    Argument("--kubeconfig", text("a path", metavar="FILE"), "the kubeconfig file, as for kubectl", group=_CLUSTER),
    Argument("--context", NAME, "context in the kubeconfig (default: the current one)", group=_CLUSTER),
)
_WEB = "web pages"

RUNNING = (
    Command.of(
        "run",
        "train a model with trainers and validators in this process",
        Argument("what", text("a task or data", metavar="TASK|DATA"), "the same as --task TASK or --data DATA"),
        *PARAMETER_OPTIONS.values(),
        *OWN_DATA,
        _NOISE_STEP,
        Argument(
            "--dir",
            DIR,
            "directory of a new run, or of a run to resume (default: ~/.local/share/flobc/runs/TASK-N)",
            group="directory",
        ),
        Argument("--new", None, "start a new run; a run in --dir is renamed to DIR.old-N", group="directory"),
        Argument("--web", None, "show the run as web pages until it ends, or at a terminal until Ctrl-C", group=_WEB),
        Argument("--web-port", PORT, "port of the pages; 0 for any free port (default: 8080)", group=_WEB),
        Argument("--no-wait", None, "stop the pages when the run ends, even at a terminal", group=_WEB),
    ),
    Command.of(
        "simulate",
        "simulate a scenario on a virtual clock",
        Argument("scenario", path("SCENARIO.yaml"), "the scenario; docs/simulation.md lists every key", required=True),
        Argument("--dir", DIR, "directory for the chain and the results"),
        Argument("--out", DIR, "directory for results.json, results.csv and trainers.csv"),
        Argument("--new", None, "start a new simulation; a run in --dir is renamed to DIR.old-N"),
        Argument("--seed", PARAMETERS["seed"].kind, "seed to use instead of the scenario's seed"),
        Argument("--rounds", PARAMETERS["rounds"].kind, "number of rounds, instead of the scenario's number"),
        Argument(
            "--workers",
            WORKERS,
            "number of threads, and of processes if a round has 200 or more trainers; 0 means one per core",
            0,
        ),
        example="simulate examples/scenarios/stragglers.yaml --out results",
    ),
    Command.of(
        "experiment",
        "run an experiment with every seed and write its report",
        Argument(
            "experiment",
            text("a name", metavar="NAME|FILE.yaml"),
            "the experiment; docs/experiments.md lists every key",
        ),
        Argument("--output", DIR, "directory for results and report; cells with a result there are not run again"),
        Argument("--seeds", whole(1, 1_000), "run seeds 1 to N instead of the experiment's own seeds"),
        Argument("--rounds", PARAMETERS["rounds"].kind, "number of rounds instead of the experiment's own"),
        Argument(
            "--only",
            text("a cell", metavar="CELL"),
            "run only cells whose name contains CELL, or matches a pattern such as grid/*",
        ),
        Argument("--workers", WORKERS, "number of processes; 0 means one per core", 0),
        Argument("--quick", None, "run only one seed and few rounds, to try the experiment"),
        Argument("--list", None, "list all experiments, or the cells of the given experiment"),
        example="experiment reward-penalty --output out",
    ),
    Command.of(
        "up",
        "start Kafka, Redis and every service of a chain on this machine",
        *SERVICE_OPTIONS,
        *OWN_DATA,
        Argument("--rounds", whole(0), "height at which training ends; 0: it does not end (default: as before, or 0)"),
        Argument("--ledgers", COUNT, "number of ledgers (default: 1)"),
        Argument("--trainers-per-process", COUNT, "number of trainers per process (default: 1)"),
        Argument("--no-explorer", None, "do not start the explorer, which shows the chain as web pages"),
        Argument("--traces", None, "write traces to DIR/traces; services that already run are not affected"),
        Argument("--keep-blocks", COUNT, "keep only this many of the newest blocks (default: all)"),
        Argument("--forget-updates", None, "let Kafka delete old updates; old models can then not be recomputed"),
        SYSTEM,
        refused={flag: why for flag, why in RUN_ONLY.items() if flag != "--rounds"},
    ),
    Command.of("down", "stop a system that flobc up started", SYSTEM),
    Command.of(
        "trace",
        "show the path of one update through all services, with times",
        Argument("update", text("hex digits", metavar="UPDATE"), "the update's id, or its first digits", required=True),
        SYSTEM,
        example="trace --dir chain 3f9ac2 (after flobc up --traces)",
    ),
    Command.of(
        "scale",
        "set the number of running trainers or validators",
        Argument("--trainers", whole(0), "number of trainers (default: unchanged)"),
        Argument("--validators", whole(0), "number of validators (default: unchanged)"),
        Argument("--successor", DIR, "with --dir and --validators: directory for the successor chain"),
        Argument("--chart", PATH, "with --release and --validators: Helm chart for the successor chain"),
        *SCALED,
        Argument("--timeout", SECONDS, "longest time to wait", 300.0),
        example="scale --trainers 6 --release lab --namespace flobc",
    ),
    Command.of(
        "load",
        "load-test a system with each number of trainers and validators in a plan",
        Argument("plan", PLAN, "the plan's file, YAML; docs/load.md describes it", required=True),
        Argument("--output", DIR, "directory for measurements and report; repeat the command to resume", required=True),
        Argument("--keep", None, "keep the directories of the systems that this command starts"),
        Argument("--ledger", ADDRESS, "address at which this machine reaches the ledger (default: Kubernetes API)"),
        Argument("--kafka", ADDRESS, "address at which this machine reaches Kafka; required to detect lost updates"),
        *SCALED,
        example="load examples/load/ratio.yaml --output load-ratio",
    ),
)
_DRAFT = Argument("file", FILE, "the draft", required=True)
MEMBERS = (
    Command.of("genesis", "create a chain's genesis, alone or with other parties"),
    Command.of(
        "genesis new",
        "write a new chain's genesis, or a draft of it, without starting the chain",
        *SERVICE_OPTIONS,
        *OWN_DATA,
        Argument("--operator", KEY, "public key of the operator, who signs invitations"),
        Argument("--dir", DIR, "write genesis, first model and every node's key here"),
        Argument("--draft", FILE, "write a draft to which each party adds its public keys"),
        Argument("--rounds", PARAMETERS["rounds"].kind, "number of rounds for which --dp-epsilon must last"),
        example="genesis new --draft chain.json --task digits --admission invite",
        refused={flag: why for flag, why in RUN_ONLY.items() if flag != "--rounds"},
    ),
    Command.of(
        "genesis add",
        "add public keys to a draft",
        *(
            Argument(f"--{role}", KEY, f"a {role}'s public key: hex, or a file with it", repeatable=True)
            for role in ("validator", "trainer", "operator")
        ),
        _DRAFT,
        example="genesis add chain.json --validator validator.pub --trainer trainer.pub",
    ),
    Command.of(
        "genesis seal",
        "turn a draft into a genesis; every party gets the same bytes",
        Argument("--dir", DIR, "directory for genesis and first model", required=True),
        _DRAFT,
        example="genesis seal chain.json --dir chain",
    ),
    Command.of(
        "genesis show",
        "show a chain's genesis, so that parties can compare it",
        Argument("--key", FILE, "also show which member this secret key belongs to"),
        Argument("file", FILE, "a chain's directory, genesis, or a draft", required=True),
        example="genesis show chain",
    ),
    Command.of(
        "invite",
        "sign an invitation for new trainers",
        Argument("--max-joins", whole(1, 2**32 - 1), "number of trainers that may join with this invitation", 1),
        Argument(
            "--until-height", whole(1, 2**63 - 1, "H"), "the invitation is valid below this height", required=True
        ),
        Argument("--out", FILE, "file to write the invitation to; it contains a secret", required=True),
        GENESIS,
        Argument("--key", FILE, "the operator's secret key", required=True),
        example="invite --genesis chain --key operator --until-height 500 --out for-clinic.json",
    ),
    Command.of(
        "join",
        "ask a running chain to admit a trainer",
        Argument("--invitation", FILE, "the file that flobc invite wrote; not needed if the chain's admission is open"),
        Argument("--kafka", ADDRESS, "Kafka's address, HOST:PORT", required=True),
        Argument("--wait", None, "wait until a block admits the trainer; requires --ledger"),
        Argument("--ledger", ADDRESSES, "gRPC addresses of ledgers, HOST:PORT,HOST:PORT"),
        Argument("--timeout", SECONDS, "longest time to wait", 600.0),
        GENESIS,
        Argument("--key", FILE, "the trainer's secret key", required=True),
        example="join --genesis chain --invitation for-clinic.json --key trainer --kafka kafka:9092",
    ),
    Command.of("keys", "create or show a node's key"),
    Command.of("keys new", "create a secret key file", Argument("file", FILE, "the key file", required=True)),
    Command.of("keys show", "print a key file's public key", Argument("file", FILE, "the key file", required=True)),
    Command.of(
        "doctor",
        "find faults of a chain's servers and say how to fix them",
        Argument("--dir", DIR, "directory that flobc up or flobc genesis made; all servers named in it are checked"),
        *SERVERS,
        Argument("--genesis", PATH, "the chain's genesis or directory, to check its topics and validators"),
        example="doctor --kafka kafka:9092 --redis redis:6379 --genesis chain",
    ),
    Command.of("reconfiguration", "end a chain and start its successor"),
    Command.of(
        "reconfiguration propose",
        "write a plan: the successor's validators, trainers and parameters",
        *PLACE,
        *(
            Argument(f"--{verb}-{role}", digest("KEY"), f"a {role} to {verb}; repeatable", repeatable=True)
            for role in ("validator", "trainer")
            for verb in ("add", "remove")
        ),
        *RULES,
        Argument("--out", PATH, "file to write the plan to", required=True),
    ),
    Command.of(
        "reconfiguration approve",
        "approve a plan on behalf of one validator; an approval cannot be withdrawn",
        Argument("plan", PLAN, "the plan's file", required=True),
        Argument("--genesis", FILE, "genesis of the chain that is to end", required=True),
        Argument("--data", DIR, "the validator's directory (FLOBC_DATA)", required=True),
        Argument("--key", FILE, "the validator's secret key", required=True),
        Argument("--yes", None, "approve the plan; without this option, the plan is only shown"),
        Argument("--never-sealed", None, "declare that this validator never sealed a block of this chain"),
        Argument("--out", PATH, "file to write the approval to", required=True),
    ),
    Command.of(
        "reconfiguration assemble",
        "write the successor's genesis",
        *PLACE,
        Argument("--plan", PLAN, "the plan's file", required=True),
        Argument("--approval", FILE, "an approval; repeatable", required=True, repeatable=True),
        Argument("--node-key", FILE, "a new member's secret key on this machine; repeatable", repeatable=True),
        Argument("--out", PATH, "directory to create for the successor", required=True),
    ),
)
_OUT = (Argument("--out", FILE, "the file to write", required=True), Argument("--force", None, "overwrite the file"))
LOOKING = (
    Command.of("status", "show a chain's members, parameters and height", *CHAIN),
    Command.of(
        "watch",
        "follow a chain: show each new block",
        *CHAIN,
        Argument("--until", HEIGHT, "stop after the block of this height"),
    ),
    Command.of(
        "blocks",
        "show a chain's blocks",
        *CHAIN,
        Argument("--from", HEIGHT, "first height", name="first"),
        Argument("--to", HEIGHT, "last height", name="last"),
        Argument("--height", HEIGHT, "one block, with every decision"),
    ),
    Command.of(
        "explorer",
        "show a chain and its training as web pages, until Ctrl-C",
        *CHAIN,
        Argument("--ledger", ADDRESSES, "addresses of ledgers, HOST:PORT,HOST:PORT; you can also give them as PATH"),
        Argument("--genesis", PATH, "with ledgers: the chain's genesis or directory"),
        Argument("--host", text("a host", metavar="HOST"), "host to listen on", "127.0.0.1"),
        Argument("--port", PORT, "port to listen on; 0 for any free port", 8080),
        example="explorer --ledger ledger-0:7100 --genesis chain",
    ),
    Command.of(
        "verify",
        "verify a chain from its genesis to its head",
        *CHAIN,
        Argument("more", ANY, "more parts of the same chain, to verify all as one chain", repeatable=True),
        Argument("--full", None, "also recompute each model from its updates"),
        *READER,
        Argument("--chain", digest(), "the expected chain id; get it from the chain's validators"),
        Argument("--parent", PATH, "the parent chain or its genesis, to verify the reconfiguration"),
    ),
    Command.of(
        "contribution",
        "state what each trainer contributed, from certified blocks and without a key",
        *CHAIN,
        Argument("--from", HEIGHT, "first height", name="first"),
        Argument("--to", HEIGHT, "last height", name="last"),
        Argument("--chain", digest(), "the expected chain id; get it from the chain's validators"),
        example="contribution chain --from 11 --to 20",
    ),
    Command.of("export", "write a model or a chain to a file"),
    Command.of(
        "export model",
        "write a model as safetensors, with a manifest for checking it against the chain",
        *PLACE,
        Argument("--height", whole(0, metavar="H"), "height of the model (default: the newest)"),
        *READER,
        Argument("--crate", None, "describe the folder as a Federated Learning RO-Crate"),
        Argument("--license", text("an SPDX identifier", metavar="SPDX"), "with --crate: license, as Apache-2.0"),
        Argument("--sign", FILE, "sign the folder with this EC key (PEM), for model_signing verify"),
        Argument("--out", FILE, "the .safetensors file to write, or a new folder", required=True),
        Argument("--force", None, "overwrite the file"),
    ),
    Command.of(
        "export chain",
        "write a chain as one file that anyone can verify",
        *PLACE,
        Argument("--no-payloads", None, "leave out the updates; flobc verify --full cannot check the file"),
        Argument("--readable", None, "let the receiver read encrypted updates, and recompute models from them"),
        *READER,
        *_OUT,
    ),
    Command.of(
        "report",
        "write a page about a chain: accuracy, trust, rejections, bytes",
        *PLACE,
        Argument(
            "--output",
            DIR,
            "directory for the report (default: report/ in a run's directory, or NAME-report beside an export)",
        ),
        example="report chain --output page",
    ),
    Command.of("presets", "show the value of each parameter in each preset"),
)
COMMANDS = (*RUNNING, *MEMBERS, *LOOKING, *DATA_COMMANDS, *KEEPING, *PRIVACY)
MODULES = {
    **dict.fromkeys(("up", "down", "trace"), "system"),
    **dict.fromkeys(("scale", "load"), "scaling"),
    **dict.fromkeys(("invite", "join", "keys"), "genesis"),
    **dict.fromkeys(("ledger", "doctor"), "repair"),
    **dict.fromkeys(("watch", "blocks"), "status"),
    **dict.fromkeys(("forget", "audit"), "requests"),
    **dict.fromkeys(("tasks", "presets"), "data"),
    **{"experiment": "simulate", "explorer": "web", "predict": "own_data", "report": "export", "restore": "backup"},
}
"""The module of each command, by the command's first word. Commands with a module of the same name are left out."""


def build_parser() -> CommandParser:
    """Return the parser of the whole program."""
    return parser.build_parser(COMMANDS, MODULES)
