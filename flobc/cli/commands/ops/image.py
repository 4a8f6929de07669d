"""``flobc ops build-image``: build the container image of a task."""

import dataclasses
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.cli.click_extensions import argument, bundle, command, flag, option
from flobc.cli.output import Console
from flobc.cli.run_directories import check_parent_folder
from flobc.cli.shared_options import DIR, FILE
from flobc.config.parameters import PARAMETERS
from flobc.config.value_types import path, text, whole
from flobc.config.yaml_loader import write_data
from flobc.errors import UsageError
from flobc.ops.task_image.builder import Recipe, build_task_image
from flobc.ops.task_image.values import build_values
from flobc.version import __version__

_HEADING = "# Written by flobc ops build-image, which overwrites it; keep your own values in another file.\n"
_IMAGE = text("the name of an image", metavar="IMAGE")
_TASK = text("the name of a task", metavar="TASK")
_BASES = "FLoBC's images, on which the image is built"


def build_recipe(
    *,
    folder: Path,
    name: str | None,
    trainer_image: str,
    validator_image: str | None,
    **other_options: object,
) -> Recipe:
    """Return the options as a recipe, with their defaults.

    Raises:
        UsageError: If ``--push`` has no registry, or the validator's image does not follow from the trainer's.
    """
    if other_options["push"] and "/" not in (name or ""):
        raise UsageError("--push needs a registry; give it with --tag, such as registry.example.org/team/mine.")
    if validator_image is None:
        if "flobc-trainer" not in trainer_image or "@" in trainer_image:
            raise UsageError(f"The validator's image does not follow from {trainer_image}; give --validator-image.")
        # Replace only the last occurrence, because the registry's name may contain the same words.
        validator_image = "flobc-validator".join(trainer_image.rsplit("flobc-trainer", 1))
    name = name or folder.resolve().name.lower()
    return Recipe(folder, name, trainer_image, validator_image, **other_options)  # type: ignore[arg-type]


recipe_options = bundle(
    "recipe",
    build_recipe,
    [item.name for item in dataclasses.fields(Recipe)],
    argument("folder", path("FOLDER")),
    option("--task", _TASK, "the task's name within FOLDER (default: task.py, or the Flower app)"),
    option("--data-dir", DIR, "one party's data, to try the task with; it is not copied into the image", "data"),
    option("--include", text("a pattern", metavar="GLOB"), "also copy these files; repeatable", multiple=True),
    option("--tag", _IMAGE, "the image's name (default: that of FOLDER); its version defaults to its id", "name"),
    flag("--push", "push the image to the registry in its name"),
    option("--trainer-image", _IMAGE, "a trainer's image", default=f"flobc-trainer:{__version__}", section=_BASES),
    option("--validator-image", _IMAGE, "a validator's image (default: beside the trainer's)", section=_BASES),
)


@command("build-image", example="ops build-image . --data-dir sample --tag registry.example.org/team/mine --push")
@recipe_options
@option("--values", FILE, "the file for the Helm values (default: FOLDER/image-values.yaml)", "values_file")
@option("--trainers", whole(1), "the number of trainers for which validators are sized", default=10)
def build_image(recipe: Recipe, values_file: Path | None, trainers: int, console: Console) -> None:
    """Build one image with a task's code, packages and weights, and write the Helm values for it.

    FOLDER holds a task with its requirements.txt, or a Flower app. The command requires Docker.
    """
    values_file = values_file or recipe.folder / "image-values.yaml"
    if recipe.folder.is_dir():
        check_parent_folder(values_file)
    if values_file.exists() and not (values_file.is_file() and values_file.read_bytes().startswith(_HEADING.encode())):
        raise UsageError(f"{values_file} exists, and this command did not write it; choose another name with --values.")

    image = build_task_image(recipe, console.say)
    measurements = image.measured
    values = build_values(image.task, image.reference, measurements, trainers)
    write_atomically(values_file, [(_HEADING + write_data(values)).encode()])
    values_file.chmod(0o644)

    timeout_s = PARAMETERS["round_timeout"].default / 1000
    if 2 * measurements.training_s > timeout_s:  # training alone takes more than half of a round's default time
        console.warn(
            f"One round of training took {measurements.training_s:.0f} s, and rounds end after {timeout_s:.0f} s by "
            f"default; set chain.roundTimeout to {3 * measurements.training_s:.0f}s in your values."
        )

    limits = (
        f"{role} {values[role]['resources']['limits']['memory']}" for role in ("trainers", "validators", "genesis")
    )
    fields = (
        ("image", image.reference),
        ("task", f"{image.task}, code {measurements.code[:12]}"),
        ("parameters", f"{measurements.parameters:,} trained, {measurements.frozen:,} frozen"),
        ("weights", f"{image.weights_bytes / 1e6:,.0f} MB"),
        ("memory limits", ", ".join(limits)),
        ("values", values_file),
    )
    data = {
        "image": image.reference,
        "task": image.task,
        "values": str(values_file),
        **dataclasses.asdict(measurements),
    }
    hint = (
        f"The image contains a plug-in rule only if it is in {recipe.folder} or in the task's requirements. "
        f"Install it with: helm install NAME CHART -f {values_file} -f YOUR-VALUES (`flobc docs task-image`)"
    )
    console.answer({**data, "weights_bytes": image.weights_bytes}, fields, hint=hint)
