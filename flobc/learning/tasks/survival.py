"""The loss of a no-code model of the time to an event."""

import torch
from torch import Tensor
from torch.nn import functional

from flobc.learning.frameworks.pytorch.objectives import Objective
from flobc.protocol.chain_metric import ChainMetric

CONCORDANCE = ChainMetric("concordance_index", higher_is_better=True)


def compute_cox_loss(outputs: Tensor, labels: Tensor) -> Tensor:
    """Return a loss with the gradient of the negative partial log-likelihood of a batch, divided by its size.

    Patients are compared only within the batch, and so within their site. The model is therefore stratified by site.

    The log-likelihood itself grows with the batch, and a good model changes it by only a few percent. But validators
    compare losses by their ratios. So the value is an increasing function of it: the share of events for equal hazards,
    and towards 0 for a perfect model.

    The likelihood is that of Cox 1972, with ties as in Breslow 1974, and batches as in Kvamme, Borgan and Scheel 2019.

    Args:
        outputs: The logarithms of the relative hazards, of shape (B, 1).
        labels: The time, and 1 for an event or else 0, of shape (B, 2).

    Examples:
        >>> compute_cox_loss(torch.zeros(2, 1), torch.tensor([[3.0, 1.0], [5.0, 0.0]]))
        tensor(0.5000)
    """
    latest_first, order = labels[:, 0].neg().sort(stable=True)
    risks = outputs[:, 0].gather(0, order)
    events = labels[:, 1].gather(0, order)

    # In this order, the patients at risk at a time are a prefix, which ends with the last one of that time.
    num_at_risk = torch.searchsorted(latest_first, latest_first, right=True)
    mean_risks = risks.logcumsumexp(0).gather(0, num_at_risk - 1) - num_at_risk.log()
    excess_loss = ((mean_risks - risks) * events).sum()  # over the loss of equal hazards

    # The result has this value, but the gradient of ``excess_loss``.
    value = events.sum() * (1 + functional.elu(excess_loss.detach() / events.sum().clamp(min=1)))
    return (value + (excess_loss - excess_loss.detach())) / len(labels)


COX = Objective(compute_cox_loss)
