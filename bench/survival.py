"""Train a survival model without code on R's rotterdam, and compare its C-index on gbsg with that of coxph.

Needs ``Rscript`` with the package survival (Debian: r-cran-survival). The outcome is recurrence or death, as in Royston
and Altman 2013. Four sites get 50, 25, 15 and 10 % of the patients: at random, or by the year of surgery. ``coxph``
gets all patients in one table, and then only the 60 % on which the chain trains. R computes the C-indexes; the last
column is that of ``flobc model evaluate``.
"""

import argparse
import contextlib
import io
import json
import shlex
import subprocess
import tempfile
from pathlib import Path

from flobc.cli.main import main as run_command
from flobc.learning.data.csv_tables import write_table
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own

PREPARE = """
library(survival)
inputs <- c("age", "meno", "size", "grade", "nodes", "pgr", "er", "hormon")
train <- with(rotterdam, cbind(rotterdam[inputs], status = pmax(recur, death), days = ifelse(recur, rtime, dtime)))
test <- with(gbsg, cbind(gbsg[inputs], status, days = rfstime))
test$size <- cut(test$size, c(0, 20, 50, Inf), levels(train$size))
test$grade <- pmax(test$grade, 2)  # rotterdam has no grade 1
write.csv(test, "gbsg.csv", row.names = FALSE)
set.seed({seed})
place <- rank({order}, ties.method = "random") / nrow(train)
sites <- split(train, cut(place, c(0, 0.5, 0.75, 0.9, 1), c("north", "south", "east", "west")))
dir.create("sites")
for (name in names(sites)) write.csv(sites[[name]], sprintf("sites/%s.csv", name), row.names = FALSE)
cat(concordance(coxph(Surv(days, status) ~ ., train), newdata = test)$concordance)
"""
SAME_ROWS = """
library(survival)
cat(concordance(coxph(Surv(days, status) ~ ., read.csv("training.csv")), newdata = read.csv("gbsg.csv"))$concordance)
"""
SCORE = """
library(survival)
cat(concordance(Surv(days, status) ~ predicted.relative.hazard, read.csv("predicted.csv"), reverse = TRUE)$concordance)
"""
ORDERS = {"random": "runif(nrow(train))", "year": "rotterdam$year"}


def run_r(program: str) -> float:
    """Return the number that an R program prints."""
    return float(subprocess.run(["Rscript", "-"], input=program, text=True, stdout=subprocess.PIPE, check=True).stdout)


def run_flobc(command: str) -> str:
    """Return what a command prints."""
    with contextlib.redirect_stdout(io.StringIO()) as output:
        if run_command(shlex.split(command)):
            raise SystemExit(f"flobc {command} failed.")
    return output.getvalue()


def compare(sites: str, seed: int, options: str) -> tuple[float, ...]:
    """Return the C-indexes of one line of the table."""
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        reference = run_r(PREPARE.format(seed=seed, order=ORDERS[sites]))

        training = load_own(Path("sites"), DataOptions("status", time="days")).training
        assert training is not None
        write_table(training, Path("training.csv"))

        run_flobc(f"run --data sites --label status --time days --seed {seed} --dir run --workers 1 --quiet {options}")
        run_flobc("model export run --out model")
        run_flobc("model predict model gbsg.csv --out predicted.csv")
        evaluated = json.loads(run_flobc("model evaluate model --data gbsg.csv --json"))
        return reference, run_r(SAME_ROWS), run_r(SCORE), evaluated["sites"][0]["concordance_index"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=5)
    parser.add_argument("--options", default="", help='for flobc run, such as --options="--preset exact"')
    arguments = parser.parse_args()

    print("sites   seed", *(f"{title:>11}" for title in ("coxph, all", "coxph, 60 %", "FLoBC", "evaluate")))
    for sites in ORDERS:
        for seed in range(arguments.seeds):
            print(f"{sites:7} {seed:4}", *(f"{value:11.4f}" for value in compare(sites, seed, arguments.options)))


if __name__ == "__main__":
    main()
