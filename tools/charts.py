"""Generate the files that derive from the Helm charts, or check that they are up to date.

- Each key's comment and default in values.yaml are copied to values.schema.json and to the table of README.md.
- The definitions ``generated.*`` of values.schema.json are made from the programs' declarations. The rest of that file
  is written by hand.
- files/names.yaml lists the shipped rules and attacks.
- The helpers that both charts use are copied to the site chart, so that each chart is complete without the other.
- charts/flobc is rendered with its defaults to k8s/rendered/, for `kubectl apply -k` without Helm.
  So a change of the chart shows its effects in a review.

Usage: python -m tools.charts [--check]
"""

import json
import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import helm_python
import yaml

from flobc.ops.local.kafka import SHARED_PROPERTIES
from tools.chart_programs import GENERATED, build_definitions, build_names
from tools.generated import ROOT, write_or_check

CHART = ROOT / "charts" / "flobc"
SITE_CHART = ROOT / "charts" / "flobc-site"
README = CHART / "README.md"
SCHEMA = CHART / "values.schema.json"
SHARED_HELPERS = "templates/_platform.tpl"
KEY = re.compile(r"^( *)([A-Za-z][\w]*):(.*)$")
BEGIN = "<!-- values: begin -->"
END = "<!-- values: end -->"


@dataclass(frozen=True)
class Value:
    """A key of values.yaml with its path, its comment and its default. A group of keys has the default None."""

    path: tuple[str, ...]
    description: str
    default: str | None


def read_values(text: str) -> list[Value]:
    """Return every key of values.yaml, in order.

    Raises:
        ValueError: If a key has no comment.
    """
    defaults: dict[str, Any] = yaml.safe_load(text)
    values: list[Value] = []
    comment: list[str] = []
    open_keys: list[str] = []
    leaf_indent: int | None = None  # deeper keys are part of the last value, and are not listed

    for line in text.splitlines():
        if line.lstrip().startswith("#"):
            comment.append(line.lstrip().removeprefix("#").strip())
            continue
        key = KEY.match(line)
        if key is None:
            comment = []
            continue
        indent = len(key[1])
        if leaf_indent is not None and indent > leaf_indent:
            continue

        open_keys[indent // 2 :] = [key[2]]
        if not comment:
            raise ValueError(f"values.yaml has no comment above {'.'.join(open_keys)}; write one.")

        default = find(defaults, open_keys)
        is_group = isinstance(default, dict) and bool(default) and not is_leaf(key[2])
        values.append(Value(tuple(open_keys), " ".join(comment), None if is_group else json.dumps(default)))
        leaf_indent = None if is_group else indent
        comment = []
    return values


def is_leaf(key: str) -> bool:
    """Return whether a key's map is documented as one value, because it is passed to Kubernetes as a whole."""
    return key in ("resources", "labels", "updateStrategy", "podSecurityContext", "containerSecurityContext")


def find(values: Any, path: list[str]) -> Any:
    """Return the value at a path."""
    for key in path:
        values = values[key]
    return values


def describe_schema(schema: dict[str, Any], values: list[Value]) -> dict[str, Any]:
    """Add each key's description and default to the schema, in place, and return the schema.

    A key is required unless its default is null. Helm removes a key that a user sets to null, and ``--reuse-values``
    omits the keys of a newer chart; templates would take either for an empty value.

    Raises:
        ValueError: If the schema lacks a key.
    """
    schema["required"] = []
    for value in values:
        *parents, name = value.path
        group = find(schema, [part for key in parents for part in ("properties", key)])
        if name not in group.get("properties", {}):
            raise ValueError(f"values.schema.json has no type for {'.'.join(value.path)}; add it.")

        properties = group["properties"]
        written = {key: part for key, part in properties[name].items() if key not in ("description", "default")}
        if value.default is None:
            properties[name] = {"description": value.description, **written, "required": []}
        else:
            properties[name] = {"description": value.description, "default": json.loads(value.default), **written}

        if value.default != "null":
            group["required"].append(name)
    return schema


def build_table(values: list[Value]) -> str:
    """Return the table of all keys in Markdown."""
    rows = ["| key | default | meaning |", "|---|---|---|"]
    for value in values:
        if value.default is not None:
            description = value.description.replace("|", "\\|")
            rows.append(f"| `{'.'.join(value.path)}` | `{value.default}` | {description} |")
    return "\n".join(rows)


RENDERED = ROOT / "k8s" / "rendered"
NAMESPACE = "flobc"
HEADING = "# Made by `make charts`; not to be edited.\n"
CUSTOMISATION = {
    "apiVersion": "kustomize.config.k8s.io/v1beta1",
    "kind": "Kustomization",
    "namespace": NAMESPACE,
    "resources": ["flobc.yaml"],
}

LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""The loader uses libyaml if it is available, because libyaml is many times faster than plain Python."""

Item = dict[str, Any]


def render(chart: helm_python.Chart, values: Item, name: str, namespace: str) -> list[Item]:
    """Return all objects, ordered by the names of their templates."""
    files = chart.render(values, name=name, namespace=namespace)

    items = []
    for path in sorted(files):
        if path.endswith(".yaml"):
            items += [item for item in yaml.load_all(files[path], LOADER) if item is not None]
    return items


def dump(items: list[Item]) -> str:
    """Return objects as one YAML file."""
    return HEADING + yaml.safe_dump_all(items, sort_keys=False, default_flow_style=None, width=120, explicit_start=True)


def build() -> dict[Path, str]:
    """Return every file's text."""
    with helm_python.Chart.load(str(CHART)) as chart:
        items = [item for item in render(chart, {}, NAMESPACE, NAMESPACE) if not is_test(item)]

    # Kustomize reads no file outside its folder.
    namespace = yaml.safe_load((RENDERED.parent / "namespace.yaml").read_text(encoding="utf-8"))
    return {
        RENDERED / "flobc.yaml": dump([namespace, *items]),
        RENDERED / "kustomization.yaml": HEADING + yaml.safe_dump(CUSTOMISATION, sort_keys=False),
    }


def is_test(item: Item) -> bool:
    """Return whether an object exists only for `helm test`."""
    return bool(item["metadata"]["labels"]["app.kubernetes.io/component"] == "test")


def describe(chart: Path = CHART) -> dict[Path, str]:
    """Return the new text of a chart's schema and README."""
    values = read_values((chart / "values.yaml").read_text(encoding="utf-8"))

    readme = chart / README.name
    before, rest = readme.read_text(encoding="utf-8").split(BEGIN)

    schema = describe_schema(json.loads((chart / SCHEMA.name).read_text(encoding="utf-8")), values)
    if chart == CHART:
        written = {name: part for name, part in schema["definitions"].items() if not name.startswith(GENERATED)}
        schema["definitions"] = written | build_definitions(CHART / "templates")

    return {
        readme: f"{before}{BEGIN}\n{build_table(values)}\n{END}{rest.split(END)[1]}",
        chart / SCHEMA.name: json.dumps(schema, indent=2) + "\n",
    }


def copy_helpers() -> dict[Path, str]:
    """Return the site chart's copy of the shared helpers. Their names differ, because subcharts share all names."""
    text = (CHART / SHARED_HELPERS).read_text(encoding="utf-8").partition("\n\n")[2]
    heading = f"{{{{/* Made by `make charts` from charts/flobc/{SHARED_HELPERS}; not to be edited. */}}}}\n\n"
    return {SITE_CHART / SHARED_HELPERS: heading + text.replace('"flobc.', '"site.')}


def main(arguments: list[str]) -> int:
    """Write the files. With ``--check``, compare them and return 1 if they differ."""
    present = list(RENDERED.glob("*.yaml"))

    # First, because the charts themselves contain these files.
    names = {CHART / "files" / "names.yaml": HEADING + yaml.safe_dump(build_names(), default_flow_style=None)}
    kafka = {CHART / "files" / SHARED_PROPERTIES.name: HEADING + SHARED_PROPERTIES.read_text().partition("\n")[2]}
    files = describe() | describe(SITE_CHART) | copy_helpers() | names | kafka
    status = write_or_check(files, arguments, "make charts")
    if status:
        return status

    return write_or_check(build(), arguments, "make charts", present)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
