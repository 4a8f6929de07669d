"""Builds a task's image with Docker.

Theory of operation: only the task knows which weights it loads, so the builder runs it twice. The first trial has a
network, and fills the caches of Hugging Face and torch. These caches become a layer of the image. The second trial runs
the finished image as a pod does: without a network, and with a read-only file system. It shows that the image is
complete, and measures the memory. Data is only mounted for the trials, so it never enters the image. The image gets its
name after the second trial has passed.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from flobc.errors import TransientError, UsageError
from flobc.ops.task_image.context import find_code, list_files, make_readable, write_context
from flobc.ops.task_image.trial import Measurement

Say = Callable[[str], None]
_DATA = "/data-sets"
_TRIAL = "flobc.ops.task_image.trial"
_KILLED = 137
_RETRY_S = 5.0
_INDEXES = ("PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL")
_HUB_SETTING = re.compile(r"HF_(TOKEN|ENDPOINT|HUB_\w+_TIMEOUT|HUB_DISABLE_XET)|(?i:(https?|no)_proxy)")
_PIP_REFUSAL = re.compile(r"ERROR: (?!Ignored|Could not find a version|failed to)([^\n\x1b]*)")
_NAME_PART = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_NAME = re.compile(rf"(?P<repository>(?:[\w.-]+(?::\d+)?/)?{_NAME_PART}(?:/{_NAME_PART})*)(?::(?P<tag>\w[\w.-]*))?")


@dataclass(frozen=True)
class Recipe:
    """What to build.

    Attributes:
        folder: Holds the task and its requirements.
        name: The image's name. Without a tag, the image's id becomes the tag.
        trainer_image: FLoBC's image of the trainer, on which the new one is built.
        validator_image: FLoBC's image of the validator.
        task: The task's name within the folder; by default ``task.py`` or the Flower app.
        data: One party's data for the trials. It is not copied into the image.
        include: Patterns of further files to copy, relative to the folder.
        push: Whether to push the image to the registry in its name.
    """

    folder: Path
    name: str
    trainer_image: str
    validator_image: str
    task: str | None = None
    data: Path | None = None
    include: Sequence[str] = ()
    push: bool = False


@dataclass(frozen=True)
class TaskImage:
    """A finished image: its reference for Kubernetes, the task's name in it, and the task's needs."""

    reference: str
    task: str
    weights_bytes: int
    measured: Measurement


def build_task_image(recipe: Recipe, say: Say) -> TaskImage:
    """Build and try the image, and push it if the recipe says so.

    Raises:
        UsageError: If the recipe, the requirements or the task are wrong, or if there is no Docker engine.
        TransientError: If the push fails.
    """
    repository, tag = _split_name(recipe.name)
    task, code = find_code(recipe.folder, recipe.task)
    if recipe.data is not None and not recipe.data.is_dir():
        raise UsageError(f"There is no folder {recipe.data}; give --data-dir with the data of one party.")
    files = list_files(recipe.folder, code, recipe.include, recipe.data)

    with tempfile.TemporaryDirectory(prefix="flobc-image-") as temporary, ExitStack() as stack:
        context = Path(temporary, "context")
        write_context(context, recipe.folder, code, files)

        _require_docker()
        trainer_image = stack.enter_context(_pin_base(recipe.trainer_image))
        validator_image = stack.enter_context(_pin_base(recipe.validator_image))
        recipe = replace(recipe, trainer_image=trainer_image, validator_image=validator_image)

        say("Installing the requirements ...")
        packages_image = _build(recipe, context, "packages")
        say(f"Trying {task}, and downloading its weights ...")
        weights_bytes = _download_weights(recipe, context, packages_image, task)
        image = _build(recipe, context, "task")

    say("Trying the image without a network, and measuring its memory ...")
    advice = "It worked with a network, so it downloads something other than Hugging Face or torch.hub weights"
    measurement = _run_trial(recipe, image, task, ["--network", "none"], f"{advice}; add that file with --include.")
    if measurement.code != code.compute_digest().hex():
        raise UsageError(f"The code in {recipe.folder} changed during the build; repeat the command.")

    reference = f"{repository}:{tag or image.removeprefix('sha256:')[:12]}"
    _require(_run_docker("tag", image, reference), f"Docker cannot name the image {reference}")
    if recipe.push:
        say(f"Pushing {reference} ...")
        reference = _push(reference)
    return TaskImage(reference, task, weights_bytes, measurement)


def _split_name(name: str) -> tuple[str, str | None]:
    match = _NAME.fullmatch(name)
    if match is None or match["tag"] == "latest":
        raise UsageError(
            f"{name!r} cannot be the image's name; give --tag with lower-case letters and a version other than latest, "
            "such as registry.example.org/team/mine:1."
        )
    return match["repository"], match["tag"]


def _require_docker() -> None:
    if shutil.which("docker") is None:
        raise UsageError("There is no docker on the PATH, but it builds the image; install Docker.")
    _require(_run_docker("version"), "No Docker engine answers", "Start it, or set DOCKER_HOST.")


@contextmanager
def _pin_base(base: str) -> Iterator[str]:
    """Context manager: yield a private name for an image, so that both trials use it even if its tag moves."""
    advice = "Build it (`flobc docs task-image`), or name another one with --trainer-image."
    if _run_docker("image", "inspect", base).returncode:
        # A name without a registry would be pulled from whichever account has that name on Docker's default registry.
        if "/" not in base:
            raise UsageError(f"Docker does not have FLoBC's image {base}. {advice}")
        _require(_run_docker("pull", "--quiet", base), f"Docker cannot pull FLoBC's image {base}", advice)

    pinned = f"localhost/flobc-base:{uuid.uuid4().hex[:12]}"
    _require(_run_docker("tag", base, pinned), f"Docker cannot use FLoBC's image {base}")
    try:
        yield pinned
    finally:
        _run_docker("image", "rm", "--no-prune", pinned)


def _build(recipe: Recipe, context: Path, target: str) -> str:
    """Build a stage of the Dockerfile, and return the image's id."""
    arguments = [f"TRAINER={recipe.trainer_image}", f"VALIDATOR={recipe.validator_image}"]
    arguments += [name for name in _INDEXES if name in os.environ]  # Docker takes the values from the environment
    id_file = context.parent / "image-id"
    options = ["--target", target, "--iidfile", str(id_file), *(f"--build-arg={each}" for each in arguments)]
    result = _run_docker("build", *options, str(context))

    refusal = _PIP_REFUSAL.search(result.stdout + result.stderr)  # Docker's own last line does not repeat it
    if result.returncode and refusal:
        raise UsageError(f"pip cannot install the task's requirements ({refusal[1].rstrip('.')}); correct them.")
    _require(result, "The image cannot be built")
    return id_file.read_text().strip()


def _download_weights(recipe: Recipe, context: Path, image: str, task: str) -> int:
    """Run the task with a network, keep its weights in the context, and return their size."""
    weights = context / "weights"
    options = ["--volume", f"{weights}:/weights", "--volume", f"{context / 'task'}:/task:ro"]
    options += [f"--env={name}" for name in os.environ if _HUB_SETTING.fullmatch(name)]
    advice = "The image holds only Python files and those of --include, and data only comes from --data-dir."
    _run_trial(recipe, image, task, options, advice)

    # Remove downloaded data sets, which may be private. Remove locks too: they differ in each build, so Docker could
    # not reuse the layer.
    for entry in weights.glob("huggingface/*"):
        if entry.is_dir() and entry.name.startswith(("datasets--", ".locks")):
            shutil.rmtree(entry)
    make_readable(weights)
    return sum(path.lstat().st_size for path in weights.rglob("*") if path.is_file())


def _run_trial(recipe: Recipe, image: str, task: str, options: Sequence[str], advice: str) -> Measurement:
    """Run ``trial.py`` in a container that is restricted like a pod, and return what it measured.

    Args:
        recipe: The recipe, whose data is mounted if it has any.
        image: The image to run.
        task: The task's name in the image.
        options: Further options for ``docker run``.
        advice: A sentence that is added to the error if the task fails.
    """
    name = f"flobc-trial-{uuid.uuid4().hex[:12]}"
    pod_restrictions = ["--read-only", "--tmpfs", "/tmp:exec", "--cap-drop", "ALL", "--env", "OMP_NUM_THREADS=1"]
    user_option = ["--user", f"{os.getuid()}:{os.getgid()}"]  # this user can read the data and delete the downloads
    program = ["--entrypoint", "python", image, "-m", _TRIAL, task]
    data_mount = []
    if recipe.data is not None:
        data_mount = ["--volume", f"{recipe.data.resolve()}:{_DATA}:ro"]
        program.append(_DATA)

    try:
        result = _run_docker("run", "--name", name, *pod_restrictions, *user_option, *data_mount, *options, *program)
    finally:
        _run_docker("rm", "--force", name)  # also after Ctrl-C, which ends only Docker's client

    if result.returncode == _KILLED:
        raise UsageError(f"The task {task} was killed, probably for lack of memory; give Docker more.")
    if result.returncode and f"'{_TRIAL}'" in result.stderr:  # Python cannot find the trial's module in the image
        raise UsageError("The trainer's image has another FLoBC version than this command; use the same version.")
    _require(result, f"The task {task} fails in its image", advice)
    return Measurement(**json.loads(result.stdout.splitlines()[-1]))


def _push(reference: str) -> str:
    """Push an image, and return its reference with the digest, so that all nodes pull the same image."""
    done = _run_docker("push", reference)
    if done.returncode:
        raise TransientError(
            f"Docker cannot push {reference} ({_get_last_line(done)}); check the name and docker login.", _RETRY_S
        )
    digest = re.search(r"digest: (sha256:[0-9a-f]{64})", done.stdout)
    return f"{reference}@{digest[1]}" if digest else reference


def _run_docker(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["docker", *arguments], capture_output=True, text=True, errors="replace", check=False)


def _require(done: subprocess.CompletedProcess[str], problem: str, advice: str = "") -> None:
    if done.returncode:
        raise UsageError(f"{problem}: {_get_last_line(done)}. {advice}".strip())


def _get_last_line(done: subprocess.CompletedProcess[str]) -> str:
    lines = (done.stderr.strip() or done.stdout.strip()).splitlines()
    return lines[-1].rstrip(".") if lines else f"exit code {done.returncode}"
