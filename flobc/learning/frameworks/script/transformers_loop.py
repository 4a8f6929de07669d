"""The transformers ``Trainer``, and its subclasses such as trl's. A callback counts its steps."""

from typing import Any

from transformers import TrainerCallback, TrainingArguments

from flobc.errors import UsageError
from flobc.learning.frameworks.script.batches import count_examples
from flobc.learning.frameworks.script.exchange import Exchange, Loop, Validation
from flobc.learning.frameworks.script.seeded_outputs import ValidationStep

_DEFAULT_SEED = (
    f"The script's Trainer has its default seed {TrainingArguments.seed}, so dropout and other noise are known, and "
    "equal at all sites. Draw noise that must be secret from numpy.random.default_rng()."
)


def join(
    exchange: Exchange, trainer: Any, *, training: Any = None, validation: Any = None, tokenizer: Any = None
) -> None:
    """Let ``trainer.train()`` begin the exchange, with the arguments of ``federate``.

    Raises:
        UsageError: There is no validation data, or the examples cannot be counted.
    """
    validation_data = trainer.eval_dataset if validation is None else validation
    if validation_data is None:
        raise UsageError("Validators need data to score on; give the Trainer an eval_dataset.")

    num_training_examples = count_examples(trainer.train_dataset if training is None else training, "training")
    num_validation_examples = count_examples(validation_data, "validation")
    preprocessor = trainer.processing_class if tokenizer is None else tokenizer
    warnings = (_DEFAULT_SEED,) if trainer.args.seed == TrainingArguments.seed else ()

    def evaluate() -> Validation:
        saved_control = dict(vars(trainer.control))
        # Only validators evaluate. With this filter, the Trainer would leave out the batches that a model fails on.
        trainer.args.logging_nan_inf_filter = False
        metrics = trainer.evaluate(validation)
        # Undo what callbacks have decided: a bad model from the chain is no reason to stop the script early.
        vars(trainer.control).update(saved_control)
        return Validation(metrics, weight=num_validation_examples, examples=num_validation_examples)

    step = ValidationStep(
        read_batch=lambda: next(iter(trainer.get_eval_dataloader(validation))),
        run=lambda batch: trainer.prediction_step(trainer.model, batch, prediction_loss_only=True),
    )

    class FederationCallback(TrainerCallback):
        def on_train_begin(self, *_: Any, **__: Any) -> None:
            exchange.begin(
                Loop(
                    module=trainer.model_wrapped,
                    optimizers=[trainer.optimizer],
                    examples=num_training_examples,
                    evaluate=evaluate,
                    step=step,
                    training_data=trainer.train_dataset,
                    validation_data=validation_data,
                    length=trainer.state.max_steps,
                    tokenizer=preprocessor,
                    warnings=warnings,
                )
            )

        def on_step_end(self, *_: Any, **__: Any) -> None:
            exchange.count_step()

        def on_train_end(self, *_: Any, **__: Any) -> None:
            exchange.end_loop()

    trainer.add_callback(FederationCallback())
