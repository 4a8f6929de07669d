"""``flobc search-attacks``: search for the attack that harms a chain most."""

from pathlib import Path

from flobc.cli.click_extensions import argument, command, option
from flobc.cli.output import Console, replace_infinite
from flobc.cli.run_directories import check_folder
from flobc.cli.run_options import RUN_PARAMETERS, OwnData, add_own_data, own_data_options, parameter_options
from flobc.cli.shared_options import DIR, NAME, WORKERS
from flobc.config.parameters import Given
from flobc.config.value_types import accept_plain, path, share, whole
from flobc.extras import require_extras
from flobc.host.process_memory import keep_freed_memory, reduced_garbage_collection
from flobc.research.simulation.scenario import find_key

_SEARCH = "search"
_SEARCH_OPTIONS = (
    "--out",
    "--attackers",
    "--lying-validators",
    "--family",
    "--validator-family",
    "--trials",
    "--seeds",
)
_CHAIN_OPTIONS = ("--task", "--data", "--trainers", "--validators", "--rounds", "--partition", "--preset", "--seed")


@command(
    "search-attacks",
    common=(*_SEARCH_OPTIONS, "--workers", *_CHAIN_OPTIONS),
    example="search-attacks --task digits --trainers 10 --partition dirichlet:0.5 --out search",
)
@argument("scenario", path("SCENARIO.yaml"), required=False)
@option("--out", DIR, "directory of the report; a search that is there is resumed", required=True, section=_SEARCH)
@option("--attackers", accept_plain(share(1)), "share of the trainers that attack", default="30%", section=_SEARCH)
@option("--lying-validators", accept_plain(share()), "share of the validators that lie", default="0%", section=_SEARCH)
@option(
    "--family",
    NAME,
    "attack to search, or your own as module:Class; options after a colon stay fixed; repeatable (default: adaptive, "
    "and false_statistics if the model has statistics)",
    multiple=True,
    section=_SEARCH,
)
@option(
    "--validator-family",
    NAME,
    "the same for lying validators (default: collusion, adaptive, inflation and deflation)",
    multiple=True,
    section=_SEARCH,
)
@option("--trials", whole(1), "number of attacks to try", default=50, section=_SEARCH)
@option("--seeds", whole(1, 1_000), "number of other seeds for the worst trials", default=3, section=_SEARCH)
@option("--workers", WORKERS, "number of cores to use; 0 means all; only 1 is repeatable", default=1, section=_SEARCH)
@parameter_options(item for item in RUN_PARAMETERS if find_key(item.name))
@own_data_options
def search_attacks(
    scenario: Path | None,
    out: Path,
    attackers: int,
    lying_validators: int,
    family: tuple[str, ...],
    validator_family: tuple[str, ...],
    trials: int,
    seeds: int,
    workers: int,
    given: Given,
    own_data: OwnData,
    console: Console,
) -> None:
    """Search the attack options for the one that harms a chain most, and write a report.

    The options of flobc run describe the chain. They replace the values in SCENARIO.yaml. See
    `flobc docs attack-search`.

    This command is provisional: a minor release may change it.
    """
    require_extras("operator")
    from flobc.research.experiments.attack_search.findings import REPORT, show_damage  # noqa: PLC0415 - needs the extra
    from flobc.research.experiments.attack_search.search import SearchOptions, load_chain, run_search  # noqa: PLC0415

    check_folder(out, "--out")
    chain = load_chain(scenario, add_own_data(given, own_data), None)
    options = SearchOptions(
        attackers_ppm=attackers,
        lying_ppm=lying_validators,
        families=family,
        validator_families=validator_family,
        trials=trials,
        seeds=seeds,
        workers=workers,
    )

    keep_freed_memory()
    try:
        with reduced_garbage_collection():
            findings = run_search(chain, None, options, out, console.say)
    except KeyboardInterrupt:
        console.say(f"Stopped; finished trials are in {out}, and the same command continues from there.")
        raise

    data = {name: replace_infinite(value) for name, value in vars(findings).items() if not isinstance(value, list)}
    fields = [
        (
            "lost",
            f"{show_damage(findings.lost)} with other seeds, {show_damage(findings.lost_in_search)} in the search",
        ),
        ("unit", findings.unit),
        ("trainers", findings.attack),
        ("validators", findings.validator_attack or "honest"),
        ("notice", f"in {findings.noticed} of {seeds} runs"),
        ("repeat", findings.command),
        ("report", out / REPORT),
    ]
    console.answer(data | {"report": str(out / REPORT)}, fields)
