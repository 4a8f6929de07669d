"""Write ``work.json`` for a plain loop: the split of a tutorial's run, and how many examples its trainers processed."""

import json
from dataclasses import asdict
from pathlib import Path

import numpy as np
import torch

from flobc.chain.run_directory import load_genesis, load_settings
from flobc.config.run_parameters import ResolvedSettings
from flobc.learning.data.csv_tables import join_tables
from flobc.learning.data.data_files import list_files
from flobc.learning.data.division import divide
from flobc.learning.data.image_folder import list_folder
from flobc.learning.data.parquet_and_arrow import read_any_table
from flobc.learning.data.partitioning import assign_indices, parse_scheme
from flobc.learning.data.table_encoding import TableEncoding, recognise_label
from flobc.learning.data.task_uri import parse_data_name
from flobc.learning.frameworks.pytorch.batches import iterate_batches


def divide_data(settings: ResolvedSettings) -> dict[str, list]:
    options = parse_data_name(settings.task.partition(":")[2])
    data = Path(options.path)

    files = list_files(data)
    if files:
        table = join_tables(data.name, [read_any_table(file) for file in files])
        labels = TableEncoding(recognise_label(table, options.label), ()).encode_labels(table)
        sites = np.array(table.files) if len(files) > 1 else None
    else:
        labels = np.unique([image.label for image in list_folder(data)], return_inverse=True)[1]
        sites = None

    train, validation, test = divide(labels, sites)
    scheme = parse_scheme(settings.partition)
    shards = assign_indices(labels[train], settings.trainers, scheme, 0, None if sites is None else sites[train])
    parts = {"train": train.tolist(), "validation": validation.tolist(), "test": test.tolist()}
    return parts | {"shards": [train[shard].tolist() for shard in shards]}


def divide_scans() -> dict[str, list]:
    sites = np.array([file.parts[1] for file in sorted(Path("scans").glob("*/train/images/*"))])
    return {"shards": [np.flatnonzero(sites == site).tolist() for site in np.unique(sites)]}


def main() -> None:
    settings = load_settings(Path("run"), load_genesis(Path("run")).params)
    training = settings.training
    parts = divide_scans() if Path("scans").is_dir() else divide_data(settings)

    batches = [rows for shard in parts["shards"] for rows in iterate_batches(len(shard), training, torch.Generator())]
    work = {
        "examples": sum(map(len, batches)) * settings.rounds,
        "rates": [training.at_round(height).learning_rate for height in range(settings.rounds)],
    }
    Path("work.json").write_text(json.dumps(asdict(training) | parts | work))


if __name__ == "__main__":
    main()
