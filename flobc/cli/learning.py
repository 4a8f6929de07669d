"""The commands for data and tasks, and the options for a person's own data (a part of the table in ``commands.py``)."""

from __future__ import annotations

from flobc.cli.parser import Argument, Command
from flobc.config.parameters import PARAMETERS
from flobc.config.value_types import path, text, whole

DIR = path("DIR")
FILE = path("FILE")
PATH = path("PATH")
NAME = text("a name", metavar="NAME")
DATA = Argument("--data-dir", PATH, "directory of the data sets (also FLOBC_DATA_DIR)")
_OWN = "your own data, without code"
OWN_DATA = (
    Argument("--data", PATH, "a table, a folder with one file per party, or a folder of images", group=_OWN),
    Argument("--label", NAME, "the column to predict", group=_OWN),
    Argument("--partition-by", NAME, "a column such as hospital: each trainer gets whole hospitals", group=_OWN),
    Argument("--model", NAME, "mlp or linear; for images also cnn or resnet18", group=_OWN),
    Argument("--schema", PATH, "how columns are encoded, from flobc data describe; beside the data", group=_OWN),
)

DATA_COMMANDS = (
    Command.of(
        "new",
        "write a small project with a task to edit",
        Argument("folder", path("NAME"), "a new folder", required=True),
        example="new heart && cd heart && flobc run task.py",
    ),
    Command.of("data", "fetch, list and split data sets"),
    Command.of(
        "data fetch",
        "fetch a public data set and check it",
        Argument("name", NAME, "mnist or fashion-mnist", required=True),
        DATA,
    ),
    Command.of("data list", "list the data sets and say which are on this machine", DATA),
    Command.of(
        "data split",
        "split a data set into one file per party",
        Argument(
            "source", text("a file or a task", metavar="FILE|TASK"), "a table, a .npz file or a task", required=True
        ),
        Argument("--parties", whole(1, 10_000), "how many parties", required=True),
        Argument("--out", DIR, "a new directory", required=True),
        Argument(
            "--scheme", PARAMETERS["sharding"].kind, "how to split, as for --sharding of flobc run (default: iid)"
        ),
        Argument("--partition-by", NAME, "a column of a table: each party gets whole groups of it"),
        Argument("--seed", PARAMETERS["seed"].kind, "random seed of the split", 0),
        Argument("--label", NAME, "the column of a table that holds the labels", "label"),
        DATA,
    ),
    Command.of(
        "data describe",
        "show how flobc run would use a table, and write the encoding for other parties",
        Argument("file", PATH, "a table, or a folder with one file per party", required=True),
        *(item for item in OWN_DATA if item.flag in ("--label", "--partition-by")),
        Argument("--out", FILE, "write the encoding to this new file"),
        example="data describe patients.csv --label outcome --out patients.schema.json",
    ),
    Command.of(
        "predict",
        "predict the label of each line of a table, or of images, with an exported model",
        Argument("model", FILE, "a file that flobc export model wrote, of a model trained with --data", required=True),
        Argument("file", PATH, "a table with the columns that the model needs, or images", required=True),
        Argument("--out", FILE, "write the table with its predictions to this new file (default: stdout)"),
        example="predict churn.safetensors customers.csv --out predicted.csv",
    ),
    Command.of("tasks", "list the shipped tasks"),
)
