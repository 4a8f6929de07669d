"""Lightning's ``Trainer``. A callback counts its steps, and a second ``Trainer`` runs ``validation_step``."""

import copy
from collections.abc import Mapping
from functools import partial
from importlib import import_module
from typing import Any

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.output_comparison import digest_unsaved
from flobc.learning.frameworks.script.batches import count_batch, count_examples, count_validation
from flobc.learning.frameworks.script.exchange import OWN_RANKS, Exchange, Loop, Validation
from flobc.learning.frameworks.script.seeded_outputs import StepFinishedError, ValidationStep
from flobc.learning.user_code.signatures import read_signature


def join(exchange: Exchange, trainer: Any, *, training: Any = None, validation: Any = None) -> None:
    """Let ``trainer.fit()`` begin the exchange, with the arguments of ``federate``.

    Raises:
        UsageError: The ``Trainer`` would start further ranks itself.
    """
    if trainer.world_size > 1 and not trainer.strategy.cluster_environment.creates_processes_externally:
        raise UsageError(OWN_RANKS)

    uses_old_package = any(kind.__module__.startswith("pytorch_lightning") for kind in type(trainer).__mro__)
    lightning = import_module("pytorch_lightning" if uses_old_package else "lightning.pytorch")
    hooks = _Hooks(exchange, lightning.__name__, training, validation)
    trainer.callbacks.append(
        lightning.callbacks.LambdaCallback(
            on_sanity_check_start=hooks.compare,
            on_sanity_check_end=hooks.compare,
            on_train_start=hooks.begin,
            on_train_batch_end=hooks.count,
            on_train_end=hooks.end,
        )
    )


class _Hooks:
    """The functions of the callback."""

    def __init__(self, exchange: Exchange, package: str, training: Any, validation: Any) -> None:
        self._exchange = exchange
        self._package = package
        self._training = training
        self._validation = validation
        self._step = 0
        self._changed: set[tuple[str, bytes]] = set()

    def compare(self, _trainer: Any, module: Any) -> None:
        """Record the module's constants before and after the sanity check, and keep those that differ.

        A value that validation changes, such as a best score, is no constant that sites must share.
        """
        self._changed ^= set(digest_unsaved(module, with_floats=True).items())

    def begin(self, trainer: Any, module: Any) -> None:
        """Begin the exchange when training starts. Raise UsageError if there is no validation data."""
        loader = trainer.val_dataloaders if self._validation is None else self._validation
        if loader is None:
            raise UsageError("Validators need data to score on; give flobc.federate validation=LOADER.")
        examples = count_examples(trainer.train_dataloader if self._training is None else self._training, "training")
        training_data = (
            trainer.train_dataloader if _are_items_examples(trainer.train_dataloader, examples) else examples
        )

        self._step = trainer.global_step
        self._exchange.begin(
            Loop(
                module=trainer.model,
                optimizers=trainer.optimizers,
                examples=examples,
                evaluate=partial(_validate, import_module(self._package), trainer, loader),
                step=ValidationStep(partial(_read_first_batch, loader), partial(_run_step, trainer)),
                training_data=training_data,
                validation_data=loader,
                length=trainer.estimated_stepping_batches,
                varying=frozenset(name for name, _ in self._changed),
            )
        )

    def end(self, *_: Any) -> None:
        self._exchange.end_loop()

    def count(self, trainer: Any, *_: Any) -> None:
        if trainer.global_step != self._step:  # otherwise it only accumulates gradients
            self._step = trainer.global_step
            self._exchange.count_step()


def _are_items_examples(loader: Any, num_examples: int) -> bool:
    """Return whether each item of a loader can be one example.

    If the script counts more examples than the loader has items, an item may be a whole series. The model then cuts
    both its training and its validation windows from it.
    """
    try:
        return count_examples(loader, "training") >= num_examples
    except UsageError:  # the number of items is unknown, so nothing suggests series
        return True


def _read_first_batch(loaders: Any) -> Any:
    """Return the first batch of a loader, or of the first of several."""
    first = next(iter(loaders.values() if isinstance(loaders, Mapping) else loaders))
    return next(iter(first)) if hasattr(first, "batch_sampler") else first


def _run_step(trainer: Any, batch: Any) -> None:
    """Run the module's ``validation_step`` on a batch, until it logs its first metric."""

    def stop(*_: Any, **__: Any) -> None:
        raise StepFinishedError

    module = trainer.lightning_module
    batch = trainer.strategy.batch_to_device(trainer.precision_plugin.convert_input(batch))

    # After the batch, a step may take ``batch_idx`` and then ``dataloader_idx``.
    parameters = read_signature(module.validation_step).parameters
    num_arguments = len(parameters) if "dataloader_idx" in parameters else min(len(parameters), 2)
    arguments = (batch, 0, 0)[:num_arguments]

    # These attributes shadow the class's methods until they are deleted.
    module.log = stop
    module.log_dict = stop
    try:
        module.validation_step(*arguments)
    finally:
        del module.log, module.log_dict


def _validate(lightning: Any, trainer: Any, loader: Any) -> Validation:
    """Run the module's validation on this rank, and return its metrics.

    A ``Trainer`` cannot validate on request while it fits. So a second ``Trainer`` from the package ``lightning``
    validates a shallow copy of the module, which has the same weights.
    """

    class InPlace(lightning.strategies.SingleDeviceStrategy):  # type: ignore[misc]
        def teardown(self) -> None:
            """Leave the weights on their device."""

    device = trainer.strategy.root_device
    environment = import_module(f"{lightning.__name__}.plugins.environments").LightningEnvironment()
    batch_sizes: list[int] = []

    def count(_trainer: Any, _module: Any, batch: Any, *_: Any) -> None:
        batch_sizes.append(count_batch(batch) or 1)

    validation_trainer = lightning.Trainer(
        accelerator=device.type,
        devices=1,
        strategy=InPlace(device),
        precision=trainer.precision,
        callbacks=[lightning.callbacks.LambdaCallback(on_validation_batch_start=count)],
        plugins=[environment],
        limit_val_batches=trainer.limit_val_batches or 1.0,
        inference_mode=False,  # tensors that the module keeps must remain fit for training
        logger=False,
        enable_checkpointing=False,
        enable_progress_bar=False,
    )

    data_module = _without_setup(trainer.datamodule or lightning.LightningDataModule())
    data_module.val_dataloader = lambda: loader
    results = validation_trainer.validate(
        _without_setup(trainer.lightning_module), datamodule=data_module, verbose=False
    )

    metrics = {name: value for result in results for name, value in result.items()}
    return Validation(metrics, weight=sum(batch_sizes), examples=count_validation(loader, sum(batch_sizes)))


def _without_setup(hooks: Any) -> Any:
    """Return a shallow copy that is not set up again, which could split the data again or build other layers."""
    shallow = copy.copy(hooks)
    for name in ("prepare_data", "setup", "configure_model", "teardown"):
        setattr(shallow, name, lambda *_, **__: None)
    return shallow
