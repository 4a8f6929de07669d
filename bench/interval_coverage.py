"""Simulate how often the 95 % intervals of the results page cover the truth."""

import argparse
from collections import defaultdict

import numpy as np
from scipy import special

from flobc.studies.results.estimators import compute_auc
from flobc.studies.results.performance import resample, summarise_resamples
from flobc.studies.results.pooling import LOGIT, compute_interval, fit_random_effects
from flobc.studies.results.rounding import round_performance
from flobc.studies.results.summary import build_pooled_line
from flobc.text.formatting import build_table
from tests.support.simulated_patients import KINDS, SITES, draw_performance


def list_intervals(measured):
    line = build_pooled_line(tuple(measured))
    found = {name: line.estimate(name) for name in measured[0].metrics}
    found |= {
        f"{name} {rival}": line.compare(name, rival) for name in found for rival in ("minus_constant", "minus_alone")
    }
    return {name: interval for name, interval in found.items() if interval}


def find_truths(kind, generator, thousands):
    """Return each site's true metrics, from this many thousand patients. The C-index needs them in small parts."""
    size = 4 if kind == "survival" else 100
    return [
        list_intervals([draw_performance(kind, 1000 * size, strength, generator) for _ in range(thousands // size)])
        for _, strength in SITES
    ]


def measure_coverage(kind, truths, studies, generator, rows=1):
    """Return the share of intervals that cover the truth, by metric and by the sites that it pools."""
    hits = defaultdict(list)
    choices = [(site,) for site in range(len(SITES))] + [tuple(range(count)) for count in range(2, len(SITES) + 1)]

    for _ in range(studies):
        measured = [round_performance(draw_performance(kind, *site, generator, rows)) for site in SITES]
        for chosen in choices:
            for name, interval in list_intervals([measured[site] for site in chosen]).items():
                truth = sum(truths[site][name].value * SITES[site][0] for site in chosen)
                truth /= sum(SITES[site][0] for site in chosen)
                hits[name, chosen].append(covers(interval, truth))
    return {key: np.mean(values) for key, values in hits.items()}


def covers(interval, truth):
    return interval.ends[0] <= truth <= interval.ends[1]


def list_metrics(studies, generator):
    for kind in KINDS:
        truths = find_truths(kind, generator, 200 if kind == "survival" else 500)
        for rows in (1, 3):
            coverage = measure_coverage(kind, truths, studies, generator, rows)
            for name in truths[0]:
                cells = [f"{100 * share:.1f}" for (metric, _), share in coverage.items() if metric == name]
                yield [f"{kind}, {name}", str(rows), *cells]


def cover_by_bootstrap(patients, resamples, generator):
    """The task's own metric is the root of the mean squared error, whose truth is 1."""
    errors = generator.normal(size=patients)
    values = resample(lambda rows: np.sqrt(np.mean(errors[rows] ** 2)), np.arange(patients), resamples)
    return covers(compute_interval(summarise_resamples(values, patients)), 1)


def cover_by_random_effects(sites, tau, generator):
    """The logits of the sites' true AUCs have the mean 1.2 and the standard deviation ``tau``."""
    estimates = []
    for patients, _ in SITES[:sites]:
        is_event = np.arange(patients) < 0.3 * patients
        distance = np.sqrt(2) * special.ndtri(special.expit(generator.normal(1.2, tau)))
        estimates.append(compute_auc(generator.normal(distance * is_event), is_event).estimate(np.arange(patients)))
    return covers(fit_random_effects(estimates, LOGIT).mean, special.expit(1.2))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--studies", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    studies = options.studies
    generator = np.random.default_rng(options.seed)

    def repeat(cover, *settings):
        return f"{100 * np.mean([cover(*settings, generator) for _ in range(studies)]):.1f}"

    counts = range(2, len(SITES) + 1)
    single = [f"{patients} patients" for patients, _ in SITES]
    pooled = [f"{count} sites" for count in counts]
    own = ([str(each), *(repeat(cover_by_bootstrap, size, each) for size, _ in SITES)] for each in (20, 100))
    means = ([str(tau), *(repeat(cover_by_random_effects, count, tau) for count in counts)] for tau in (0, 0.2, 0.4))

    for titles, rows in (
        (["metric", "rows per patient", *single, *pooled], list_metrics(studies, generator)),
        (["own metric: resamples", *single], own),
        (["random-effects mean: tau", *pooled], means),
    ):
        print(*build_table(titles, rows), "", sep="\n", flush=True)


if __name__ == "__main__":
    main()
