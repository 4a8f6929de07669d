"""How the contribution statement divided a round's gain before protocol 13.

A statement is a reward, so an old chain must give the numbers that its members were told.
"""

import numpy as np
import numpy.typing as npt

from flobc.protocol.blocks import Body
from flobc.protocol.messages import Measurement

PLAIN_MEANING = (
    "A trainer's contribution is its part of the fall of the validators' loss, summed over the blocks. Only what is "
    "new in an update counts: repeating the chain's last step earns nothing, and neither does noise. A low value does "
    "not prove bad intent, because validators may lack the kind of data that the trainer has."
)


def has_plain_statement(version: int) -> bool:
    """Return whether statements of this version pay all novelty and length, charge no harm, and need no majority."""
    return version < 13


def divide_fall_plainly(body: Body, measurement: Measurement, fall: float) -> npt.NDArray[np.float64]:
    """Return each scored update's part of a validator's ``fall`` of the loss, of shape (updates,)."""
    lengths = np.array([float(body.decisions[index].share * body.headers[index].norm) for index in body.scored])
    magnitudes = np.maximum(np.abs(measurement.scores), np.abs(measurement.novelties))
    parts: npt.NDArray[np.float64] = fall * lengths * measurement.novelties / (lengths @ magnitudes or 1)
    return parts
