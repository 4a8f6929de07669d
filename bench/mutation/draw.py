"""Draw mutants uniformly from all that cosmic-ray's operators make, except in type annotations, and print them as JSON.

Usage, in the environment of ``requirements.txt``: python -m bench.mutation.draw SEED COUNT [NUMBER ...]
"""

import ast
import json
import random
import sys
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.operators.operator import Operator
from cosmic_ray.plugins import get_operator, operator_names

from bench.mutation.__main__ import PACKAGES


class Mutation(NamedTuple):
    """One change of one of a file's top-level statements. Parsing a whole file for each mutant would be slow."""

    path: Path
    line: int
    statements: list[str]
    index: int
    operator: Operator
    occurrence: int

    def build_source(self) -> str:
        mutated = mutate_code(self.statements[self.index], self.operator, self.occurrence)
        return "".join([*self.statements[: self.index], mutated, *self.statements[self.index + 1 :]])


def list_annotations(source: str) -> list[ast.expr]:
    nodes = ast.walk(ast.parse(source))
    annotations = (getattr(node, "annotation", None) or getattr(node, "returns", None) for node in nodes)
    return [annotation for annotation in annotations if annotation is not None]


def find_mutations(path: Path, operators: list[Operator]) -> Iterator[Mutation]:
    """Yield each change that the operators can make in a file, except in its type annotations."""
    source = path.read_text(encoding="utf-8")
    annotation_spans = [
        ((node.lineno, node.col_offset), (node.end_lineno, node.end_col_offset)) for node in list_annotations(source)
    ]

    trees = get_ast(source).children
    statements = [tree.get_code() for tree in trees]

    for index, tree in enumerate(trees):
        nodes = list(ast_nodes(tree))
        for operator in operators:
            positions = [start for node in nodes for start, _ in operator.mutation_positions(node)]
            for occurrence, (line, column) in enumerate(positions):
                is_in_annotation = any(start <= (line, column) < end for start, end in annotation_spans)
                if not is_in_annotation:
                    yield Mutation(path, line, statements, index, operator, occurrence)


def is_python(source: str) -> bool:
    """Return whether a mutant has valid syntax.

    cosmic-ray takes the ``**`` in a dictionary and a bare ``*`` for operators, and counts the broken mutants as killed.
    """
    try:
        ast.parse(source)
    except SyntaxError:
        return False
    return True


def main(seed: int, count: int, *only: int) -> None:
    """Draw ``count`` mutants with valid syntax, and print them. If ``only`` has numbers, print just these mutants."""
    # Operators with arguments are left out, because they must be told which variables to change.
    operator_classes = map(get_operator, sorted(operator_names()))
    operators = [operator_class() for operator_class in operator_classes if not operator_class.arguments()]

    paths = [path for package in PACKAGES for path in sorted(Path(package).glob("*.py"))]
    mutations = [mutation for path in paths for mutation in find_mutations(path, operators)]
    random.Random(seed).shuffle(mutations)
    print(f"cosmic-ray makes {len(mutations)} mutants.", file=sys.stderr)

    mutants = (
        {"number": number, "path": str(mutation.path), "line": mutation.line, "source": mutation.build_source()}
        for number, mutation in enumerate(mutations, start=1)
    )
    drawn = islice((mutant for mutant in mutants if is_python(mutant["source"])), count)
    print(json.dumps([mutant for mutant in drawn if not only or mutant["number"] in only]))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
