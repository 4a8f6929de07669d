"""What a block's result must look like, as far as this follows without its updates. This loads no numpy."""

from typing import NamedTuple, cast

from flobc.numerics.optimizer_state import CODECS_WITH_RESIDUAL, MOMENTS
from flobc.numerics.shares import RuleSpec, Shares, TreatmentName, are_shares_possible
from flobc.protocol.blocks import FACTOR_ONE, Block, Body, Decision, Header
from flobc.protocol.messages import OptimizerState, RoundResult, UpdateHeader
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import RULES, AggregationParams, ChainParams


class WeightedUpdate(NamedTuple):
    """An update as the aggregation rule gets it. ``weight`` is in units of 2^-20, the two factors in 2^-16."""

    update: bytes
    header: UpdateHeader
    weight: int
    discount: int
    clip: int = FACTOR_ONE


# A validator's own process unpickles these. If they were defined in ``aggregation``, it would have to load numba.
class Summand(NamedTuple):
    """An update with its weight in 2^-20, and its discount in 2^-16, which includes all clipping."""

    header: UpdateHeader
    weight: int
    discount: int


def get_used(body: Body) -> list[tuple[Decision, UpdateHeader]]:
    """Return the decisions and headers of the updates that the aggregation rule gets, in log order."""
    return [
        (decision, header)
        for decision, header in zip(body.decisions, body.headers, strict=True)
        if decision.is_aggregated
    ]


def get_inputs(body: Body) -> list[WeightedUpdate]:
    """Return what the aggregation rule gets from a round's decisions, in log order."""
    return [
        WeightedUpdate(item.update, header, item.weight, item.discount, item.clip) for item, header in get_used(body)
    ]


def get_optimizer_state(params: ChainParams, parent: Header, *, restart: bool) -> OptimizerState | None:
    """Return the state from which the server optimiser continues in a round (AGG-44).

    Args:
        params: The round's params. If a plan has replaced the optimiser by one with another number of moments, it
            starts from zero.
        parent: The header of the block before the round.
        restart: Whether the round restarts the optimiser. The result is then None.
    """
    if restart:
        return None
    return parent.optimizer if len(parent.optimizer.moments) == MOMENTS[params.optimizer.name] else OptimizerState()


def build_unchanged_result(parent: Header, *, restart: bool) -> RoundResult:
    """Return the result of a round that has no update to aggregate (AGG-45)."""
    return RoundResult(parent.model, OptimizerState() if restart else parent.optimizer, rule_state=parent.rule_state)


def find_result_defect(params: ChainParams, parent: Header, block: Block) -> tuple[str, str] | None:
    """Check a block's result as far as that is possible without its payloads (AGG-33).

    Args:
        params: The params of the block's round.
        parent: The header of the block before it.
        block: The block, with its body.

    Returns:
        The id of the broken rule and the reason why no payloads can give this result, or None if some can.
    """
    if any(not item.is_aggregated and (item.share or item.treatment) for item in block.body.decisions):
        return "AGG-33", "an update that the aggregation rule did not get has a share"

    inputs = get_inputs(block.body)
    result = block.result
    restart = block.header.restart
    if not inputs:
        is_unchanged = result == build_unchanged_result(parent, restart=restart)
        return None if is_unchanged else ("AGG-45", "the block has no update, but changes the model or the optimiser")

    # The server optimiser counts its steps only if it has moments, and a restart sets both to 0.
    state = get_optimizer_state(params, parent, restart=restart)
    expected_moments = 0 if state is None else MOMENTS[params.optimizer.name]
    expected_steps = state.steps + 1 if state is not None and expected_moments else 0
    if result.optimizer.steps != expected_steps or len(result.optimizer.moments) != expected_moments:
        return (
            "AGG-44",
            f"the server optimiser must have {expected_moments} moments and {expected_steps} steps after this block",
        )

    needs_residual = params.codec in CODECS_WITH_RESIDUAL and not restart
    has_residual = result.optimizer.residual is not None
    if result.model_step is None or has_residual != needs_residual:
        return "AGG-50", f"the block must name its step, and {'a' if needs_residual else 'no'} residual"
    if result.rule_state and params.aggregation.rule in RULES:
        return "AGG-54", "only a plug-in rule has a state"

    treatments = tuple(cast(TreatmentName, item.name.lower()) for item in result.treatments)
    is_possible = are_shares_possible(
        build_rule_spec(params.aggregation, len(inputs)),
        Shares(result.rule, result.shares, treatments),
        weights=[item.weight for item in inputs],
        discounts=[item.discount for item in inputs],
        norms=[item.header.norm for item in inputs],
        clips=[item.clip for item in inputs],
    )
    return None if is_possible else ("AGG-33", "the chain's rule cannot give the rule and the shares in the block")


def build_rule_spec(params: AggregationParams, num_updates: int) -> RuleSpec:
    """Return the rule for a round that uses ``num_updates`` updates, without the function of a plug-in."""
    num_byzantine = params.byzantine_ppm * num_updates // PPM
    return RuleSpec(
        name=params.rule,
        trim_ppm=params.trim_ppm,
        byzantine=num_byzantine,
        selected=params.krum_m,
        plugin=None,
        clips_statistics=bool(params.norm_factor_ppm),
    )
