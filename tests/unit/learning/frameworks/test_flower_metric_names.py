"""The loss and the accuracy of a Flower app are found by exact names. These tests do not need flwr."""

import pytest

from flobc.errors import UsageError
from flobc.learning.frameworks.flower.metric_names import MetricNames

METRICS = {"kl_loss": 0.1, "eval_loss": 2.0, "bal_acc": 0.6, "accuracy": 0.9, "auc": 0.7, "num-examples": 10}


def test_usual_names_win_over_shorter_ones_and_all_others_are_kept():
    assert MetricNames().rename(METRICS) == {"loss": 2.0, "accuracy": 0.9, "kl_loss": 0.1, "bal_acc": 0.6, "auc": 0.7}


def test_the_users_names_win():
    expected = {"loss": 0.1, "accuracy": 0.6, "eval_loss": 2.0, "app_accuracy": 0.9, "auc": 0.7}
    assert MetricNames("kl_loss", "bal_acc").rename(METRICS) == expected


def test_an_only_loss_is_a_guess_and_a_similar_name_is_no_accuracy():
    names = MetricNames()
    assert names.rename({"mse_loss": 1.0, "bal_acc": 0.6}) == {"loss": 1.0, "bal_acc": 0.6}
    assert names.is_guessed("mse_loss")
    assert not names.is_guessed("Test-Logloss")


@pytest.mark.parametrize(
    ("names", "message"),
    [(MetricNames(), "returns kl_loss, elbo_loss; choose one"), (MetricNames("kl_loss", "top1"), "no metric 'top1'")],
)
def test_invalid_metrics(names, message):
    with pytest.raises(UsageError, match=message):
        names.rename({"kl_loss": 0.1, "elbo_loss": 2.0})
