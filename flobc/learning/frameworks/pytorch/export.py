"""Export certified models for other programs, with the tensor names and dtypes of the original module.

Theory of operation: a new chain rehearses its export. It moves the weights, writes them, builds or loads the model
again with another seed, and compares outputs. A task with a file is also built in a new process, because its code may
compute other values at each import.
"""

import copy
import logging
import tempfile
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import cloudpickle  # type: ignore[import-untyped]
import torch
from torch import Tensor, nn

from flobc.errors import DataError, FlobcError, UsageError, describe_origin
from flobc.host.process_pool import ProcessPool
from flobc.learning.frameworks.pytorch.batches import Batch
from flobc.learning.frameworks.pytorch.computed_tensors import find_computed, find_differing_tensor
from flobc.learning.frameworks.pytorch.declaration import TaskDeclaration, open_few
from flobc.learning.frameworks.pytorch.device import get_device, set_device
from flobc.learning.frameworks.pytorch.huggingface_export import SavedModel, check_folder, digest_files, save_model
from flobc.learning.frameworks.pytorch.huggingface_files import (
    build_probe_inputs,
    has_adapter,
    is_of_transformers,
    load_tokenizer,
)
from flobc.learning.frameworks.pytorch.model_factory import list_state, read_vector, view_as_floats
from flobc.learning.frameworks.pytorch.output_comparison import CHECK_SEED, Behaviour, Run, move_weights, observe
from flobc.learning.frameworks.pytorch.placement import find_device, get_local, place_module
from flobc.learning.frameworks.pytorch.probed_model import ModulePool
from flobc.learning.frameworks.tensor_files import compare_tensors
from flobc.learning.task_api.model_files import DIGEST_PREFIXES, describe_other_file, find_other_file
from flobc.learning.task_api.task import ModelInfo, Vector
from flobc.protocol.genesis import ModelSpec, place_tensors

logger = logging.getLogger(__name__)

_LARGE_TENSOR = 1 << 18
"""Larger tensors wait in files while the second module is built, so that a process never holds two models."""

Rebuild = Callable[[], "ModelExporter"]
"""Imports the task in a new process, and returns its exporter."""


@dataclass(frozen=True, eq=False)
class _Rehearsed:
    """The moved model of a rehearsal, and the outputs that a new process must compute with it."""

    model: ModelSpec
    vector: Vector
    run: Run
    expected: Behaviour


def restore_module(module: nn.Module, spec: ModelSpec, vector: Vector) -> nn.Module:
    """Give a newly built module the values of the chain's model, ``vector``, and return it in evaluation mode.

    Raises:
        UsageError: A tensor does not match ``spec``. Frozen tensors are compared as CHAIN-19 says.
    """
    module_tensors = list_state(module)
    for tensor_spec in spec.tensors:
        if tensor_spec.name.startswith(DIGEST_PREFIXES):
            continue
        if tensor_spec.name not in module_tensors:
            raise UsageError(
                f"This model lacks the tensor {tensor_spec.name} of the chain's model; use the chain's model."
            )

    frozen = [tensor for tensor in spec.tensors if tensor.kind == "frozen" and tensor.name in module_tensors]
    if name := find_differing_tensor(module, frozen, spec.computed):
        raise UsageError(
            f"The frozen tensor {name} has other values here than on the chain; use the weights with which the chain "
            "was created."
        )

    with torch.no_grad():
        for tensor_spec, start, stop in place_tensors(spec.tensors):
            view = view_as_floats(module_tensors[tensor_spec.name])
            if view.numel() != stop - start:
                raise UsageError(
                    f"The tensor {tensor_spec.name} has the shape {tuple(view.shape)} here and {tensor_spec.shape} on "
                    "the chain; use the model with which the chain was created."
                )
            view.copy_(torch.from_numpy(vector[start:stop]).view(view.shape))
    return module.eval()


@dataclass(frozen=True)
class ModelExporter:
    """Restores and exports the models of a task, and rehearses the export. Only comparing outputs needs data."""

    task: TaskDeclaration
    modules: ModulePool

    def digest_files(self, module: nn.Module) -> tuple[tuple[str, bytes], ...]:
        """Return the names and digests of the files that are certified with a transformers model."""
        if not is_of_transformers(module):
            return ()
        tokenizer = self.task.find_exported_tokenizer()
        with self._explaining_export():
            return digest_files(module, tokenizer)

    def restore_model(self, vector: Vector, model: ModelSpec) -> nn.Module:
        """Return a certified model as a module of ``build_model``, in evaluation mode. It shares no memory."""
        built = self.modules.factory.build_anew(0, partial(_size_layers, spec=model))
        return restore_module(built, model, vector)

    def _restore_shared(self, vector: Vector, model: ModelSpec) -> nn.Module:
        return restore_module(self.modules.factory.build(0, partial(_size_layers, spec=model)), model, vector)

    def encode_model(self, vector: Vector, model: ModelSpec) -> bytes:
        """Return a certified model as a safetensors file, which a module of ``build_model`` can load."""
        return encode_state(self._restore_shared(vector, model).state_dict())

    def build_computed_tensors(self, model: ModelSpec) -> dict[str, bytes]:
        """Return the bytes of those frozen tensors of ``model`` that a new module computes, by name."""
        module = self.modules.factory.build(0, partial(_size_layers, spec=model))
        computed = find_computed(module, [tensor.name for tensor in model.tensors if tensor.kind == "frozen"])
        return {name: tensor.values for name, tensor in computed.items() if tensor.values}

    def save_folder(self, vector: Vector, model: ModelSpec, directory: Path) -> None:
        """Write a certified model into a folder, and check a transformers model there.

        Raises:
            UsageError: The folder loads as another model, or has other files than the chain certifies.
            DataError: The folder of a transformers model cannot be written.
        """
        module = self._restore_shared(vector, model)
        if not is_of_transformers(module):
            _save_other(module, directory)
            return

        compute_outputs = self._choose_run(module)
        with self._explaining_export():
            expected_behaviour = observe(module, compute_outputs)
            saved_model = self._save_model(module, directory)
            del module  # so that the process never holds two models
            self.modules.release()
            check_folder(saved_model, compute_outputs, expected_behaviour)

        differing_file = find_other_file(directory, model)
        if differing_file is not None:
            raise UsageError(describe_other_file(differing_file))

    def _save_model(self, module: nn.Module, directory: Path) -> SavedModel:
        return save_model(
            module, directory, self.task.find_exported_tokenizer(), partial(self.modules.factory.build, 0)
        )

    def rehearse(self, model: ModelSpec, info: ModelInfo, rebuild: Rebuild | None) -> bool:
        """Rehearse the export, and return whether that was possible here.

        Args:
            model: The model's tensors, as the genesis lists them.
            info: The same, as the task lists them.
            rebuild: Returns the exporter in a new process. Without it, only this process is checked.

        Raises:
            UsageError: The export fails, or a new process builds another model.
        """
        with ExitStack() as cleanup:
            return self._rehearse(model, info, rebuild, cleanup)

    def _rehearse(self, model: ModelSpec, info: ModelInfo, rebuild: Rebuild | None, cleanup: ExitStack) -> bool:
        """Change the weights of a new module, export it, and check that loading the export gives the same outputs.

        Return False if the outputs cannot be computed here, for example for lack of data. ``cleanup`` gets a callback
        that undoes the change of the weights. The other arguments are those of :meth:`rehearse`.
        """
        module = self.modules.factory.build(seed=0)
        cleanup.callback(_restore_weights, _remember_weights(place_module(module)))

        compute_outputs = None
        try:
            compute_outputs = self._choose_run(module)
            expected_behaviour = observe(move_weights(module), compute_outputs)
        except Exception as error:
            # Neither case is an error here. The proposer of a study has no data, and if the model itself fails, the
            # first training gives a better message.
            lacks_data = compute_outputs is None and isinstance(error, DataError)
            level = logging.INFO if lacks_data else logging.WARNING
            logger.log(level, "The export of %s cannot be rehearsed here (%s).", self.task.name, describe_origin(error))
            return False
        vector = read_vector(module, info)

        with tempfile.TemporaryDirectory() as folder:
            with self._explaining_export():
                if is_of_transformers(module):
                    check_export = partial(check_folder, self._save_model(module, Path(folder)))
                    self._warn_if_converted(Path(folder), model, vector)
                else:
                    check_export = partial(self._check_tensors, _store_tensors(module, Path(folder)))
                del module  # free it, because the check builds a second module
                self.modules.factory.release()
                check_export(compute_outputs, expected_behaviour)
            self._check_tokenizer(Path(folder))

        if rebuild:
            self.modules.factory.release()
            self._check_in_new_process(rebuild, _Rehearsed(model, vector, compute_outputs, expected_behaviour))
        return True

    def _warn_if_converted(self, folder: Path, model: ModelSpec, vector: Vector) -> None:
        """Warn if the tensors in an exported folder differ from the chain's, so that they cannot be verified."""
        try:
            compare_tensors(folder, model, vector)
        except DataError as error:
            logger.warning(
                "flobc verify will confirm only the vector in an exported folder of %s, because the model's library "
                "converts tensors when it saves them (%s); give auditors the chain too, or choose another adapter.",
                self.task.name,
                error,
            )

    def _check_tokenizer(self, folder: Path) -> None:
        """Check that an exported tokenizer is the one that the loader has used."""
        loader_tokenizer = self.task.load_summary.tokenizer
        if loader_tokenizer is None or not (folder / "tokenizer_config.json").exists():
            return
        exported_tokenizer = load_tokenizer(str(folder))
        if (exported_tokenizer.get_vocab(), exported_tokenizer.chat_template) != (
            loader_tokenizer.get_vocab(),
            loader_tokenizer.chat_template,
        ):
            raise UsageError(
                f"The loader of {self.task.name} uses another tokenizer than its export would have; pass it to the "
                "task as tokenizer=."
            )

    def _check_tensors(self, stored_tensors: dict[str, Tensor | Path], run: Run, expected: Behaviour) -> None:
        """Warn if a module with another seed has other outputs after it has loaded ``stored_tensors``."""
        module = self.modules.factory.build(CHECK_SEED)
        state = module.state_dict()
        difference: str | None = "it has other tensors"
        with suppress(KeyError, RuntimeError):
            for name, value in stored_tensors.items():
                tensor = torch.load(value, weights_only=True) if isinstance(value, Path) else value
                if not torch.equal(get_local(state[name]).cpu(), tensor):  # an expanded tensor cannot be written to
                    get_local(state[name]).copy_(tensor)
            difference = expected.describe_difference(observe(module, run))

        if difference:
            logger.warning(
                "An export of %s will be incomplete: if a new module loads it, %s. Keep random constants in the state "
                "dict with register_buffer, or draw them with a fixed seed.",
                self.task.name,
                difference,
            )

    def _check_in_new_process(self, rebuild: Rebuild, rehearsed: _Rehearsed) -> None:
        """Raise UsageError if a new process builds another model than this one. Only warn if that process fails."""
        try:
            with ProcessPool(1) as pool:
                difference = pool.call(
                    _compare_rebuilt, str(get_device()), cloudpickle.dumps(rebuild), cloudpickle.dumps(rehearsed)
                )
        except Exception as error:  # the user's own code may raise anything
            logger.warning("A new process cannot build %s, so its export may fail (%s).", self.task.name, error)
            return

        if difference:
            raise UsageError(
                f"The model of {self.task.name} cannot be exported or shared: in a new process, {difference}. Seed "
                "what its code draws at import, and let the model depend on no hash of a text and no order of a set."
            )

    @contextmanager
    def _explaining_export(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise DataError(f"Cannot write the model of {self.task.name} ({error}); free disk space.") from error
        except Exception as error:  # the model's library may raise anything
            reason = str(error) if isinstance(error, FlobcError) else f"saving it fails ({describe_origin(error)})"
            raise UsageError(
                f"The model of {self.task.name} cannot be exported: {reason}. Change the model or its adapter, or "
                "wrap it in a torch module of your own, whose export is a plain file of all tensors."
            ) from error

    def _choose_run(self, module: nn.Module) -> Run:
        """Return a function that computes a module's outputs on a few of the task's examples.

        If there is no data, a transformers model gets random inputs instead; for other models, the DataError is raised.
        """
        device = find_device(place_module(module))
        try:
            batch = open_few(self.task, self.task.load_trial_examples(), module)
        except DataError:
            if not is_of_transformers(module):
                raise
            inputs = {name: each.to(device) for name, each in build_probe_inputs(module).items()}
            return partial(_run, Batch(inputs, torch.empty(0)), feeds_labels=False)
        return partial(_run, batch, feeds_labels=self.task.get_objective().feeds_labels)


def _run(batch: Batch, module: nn.Module, *, feeds_labels: bool) -> Any:
    """Return a module's outputs. It gets a copy of the batch, because some modules write to their inputs."""
    return copy.deepcopy(batch).feed(place_module(module), feeds_labels)


def _remember_weights(module: nn.Module) -> list[tuple[weakref.ref[Any], Tensor]]:
    return [(weakref.ref(each), each.detach().clone()) for each in module.parameters() if each.requires_grad]


def _restore_weights(remembered: list[tuple[weakref.ref[Any], Tensor]]) -> None:
    """Undo the move of weights that still exist, because a builder may put the same layers into each module."""
    for reference, values in remembered:
        if (weight := reference()) is not None:
            weight.detach().copy_(values)


def _store_tensors(module: nn.Module, folder: Path) -> dict[str, Tensor | Path]:
    """Return a copy of the module's state dict. A large tensor is saved in ``folder``, and replaced by its path."""
    stored_tensors: dict[str, Any] = {}
    for index, (name, value) in enumerate(list_state(module).items()):
        tensor = get_local(value.detach()).cpu()
        if tensor.numel() > _LARGE_TENSOR:
            stored_tensors[name] = folder / str(index)
            torch.save(tensor, stored_tensors[name])
        else:
            stored_tensors[name] = tensor.clone()  # a view would keep a mapped checkpoint in memory
    return stored_tensors


def _compare_rebuilt(device: str, rebuild: bytes, job: bytes) -> str | None:
    """Build the task's model in this new process, and return how it differs from the rehearsed one, or None.

    ``rebuild`` is a pickled ``Rebuild`` function, and ``job`` is a pickled ``_Rehearsed``.
    """
    logging.disable(logging.WARNING)  # the first process has given the same warnings
    set_device(device)

    exporter: ModelExporter = cloudpickle.loads(rebuild)()
    with suppress(DataError):
        exporter.task.load_trial_examples()  # a builder may use what the loader has found
    rehearsed: _Rehearsed = cloudpickle.loads(job)  # only now, because it may hold classes of the task's code

    module = exporter.modules.factory.build(seed=0)
    try:
        restore_module(module, rehearsed.model, rehearsed.vector)
    except UsageError as error:
        problem = str(error).partition(";")[0]  # without its advice, to continue the caller's sentence
        return problem[0].lower() + problem[1:]
    return rehearsed.expected.describe_difference(observe(module, rehearsed.run))


def _size_layers(module: nn.Module, spec: ModelSpec) -> None:
    """Give lazy layers the sizes that the chain's model has."""
    state = {
        tensor.name: torch.zeros(tensor.shape, dtype=getattr(torch, tensor.dtype))
        for tensor in spec.tensors
        if not tensor.dtype.startswith("complex")
    }
    module.load_state_dict(state, strict=False)


def encode_state(state: Mapping[str, Any]) -> bytes:
    """Return a state dict as a safetensors file. A tied tensor appears under each of its names."""
    from safetensors.torch import save  # noqa: PLC0415 - not needed to learn

    tensors = {}
    for name, value in state.items():
        if isinstance(value, Tensor):
            tensors[name] = get_local(value).to("cpu", copy=True).contiguous()
    return save(tensors)


def _save_other(module: nn.Module, directory: Path) -> None:
    """Write a module with its own ``save_pretrained``, or as ``model.safetensors``. An adapter needs both."""
    save = getattr(module, "save_pretrained", None)
    if callable(save):
        save(directory)
    if not callable(save) or has_adapter(module):
        (directory / "model.safetensors").write_bytes(encode_state(module.state_dict()))
