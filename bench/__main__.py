"""List the benchmarks, or run one: ``python -m bench [NAME [OPTION ...]]``."""

import ast
import os
import sys
from pathlib import Path

FOLDER = Path(__file__).resolve().parent


def list_benchmarks() -> dict[str, str]:
    """Return the first line of each benchmark's docstring, by name. Importing them would take many seconds."""
    paths = {path.stem: path for path in FOLDER.glob("[!_]*.py")}
    paths |= {path.parent.name: path for path in FOLDER.glob("*/__main__.py")}
    return {name: read_summary(paths[name]) for name in sorted(paths)}


def read_summary(path: Path) -> str:
    docstring = ast.get_docstring(ast.parse(path.read_text(encoding="utf-8"))) or ""
    return docstring.partition("\n")[0].replace("``", "")


def main(name: str = "--help", *options: str) -> None:
    benchmarks = list_benchmarks()
    if name in benchmarks:
        os.execv(sys.executable, [sys.executable, "-m", f"bench.{name}", *options])
    if name not in ("-h", "--help"):
        raise SystemExit(f"There is no benchmark '{name}'. Choose one of: {', '.join(benchmarks)}.")

    print('Run one with python -m bench NAME, or with make bench ARGS="NAME". Add --help for its options.\n')
    width = max(map(len, benchmarks))
    for benchmark, summary in benchmarks.items():
        print(f"{benchmark:{width}}  {summary}")


if __name__ == "__main__":
    main(*sys.argv[1:])
