"""Write an exported model as one ONNX file, which encodes raw values itself.

A table's graph has an input for each column, and only standard operators. It computes the encoding with doubles and the
layers with floats, as FLoBC does. A category's spellings are listed in the graph, each with the place that FLoBC's own
encoding gives it.
"""

import json
import unicodedata
from collections.abc import Sequence
from dataclasses import asdict, replace
from itertools import count
from pathlib import Path
from typing import Any

import numpy as np
import onnx
from onnx import TensorProto, helper, numpy_helper

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.learning.data.column_encoding import HOURS, MAX_DEVIATIONS, RADIANS_PER_DAY, Column, encode
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.export_conventions import UNKNOWN
from flobc.learning.data.single_rows import list_missing_numbers
from flobc.learning.data.table_encoding import FORMAT, TableEncoding, read_encoding
from flobc.learning.data.table_files import apply_schema
from flobc.learning.tasks.predictions import Target, read_target
from flobc.learning.tasks.table_network import TableNetwork, load_table_network
from flobc.model_export.loaded_model import Model, describe_origin
from flobc.version import __version__

_OPSETS = (helper.make_opsetid("", 18), helper.make_opsetid("ai.onnx.ml", 3))
"""The oldest that torch exports, so that servers of 2023 can load the file."""
_ROWS = "N"


class _Graph:
    """The nodes and constants of a graph that is being built. No new name equals one of the ``inputs``."""

    def __init__(self, inputs: Sequence[onnx.ValueInfoProto]) -> None:
        self.proto = helper.make_graph([], "flobc", inputs, [])
        self._taken = {value.name for value in inputs}
        self._numbers = count()

    def add(self, operator: str, *inputs: str | np.ndarray[Any, Any] | float, name: str = "", **attributes: Any) -> str:
        """Add a node, and return the name of its output. An input that is no name becomes a constant."""
        names = [each if isinstance(each, str) else self._add_constant(each) for each in inputs]
        output = self._choose_name(name)
        self.proto.node.append(helper.make_node(operator, names, [output], **attributes))
        return output

    def add_output(self, name: str, value: str, kind: int, shape: Sequence[int], meaning: str) -> None:
        """Make a value an output of the graph, with this ``shape`` for each row."""
        output = self.add("Identity", value, name=name)
        self.proto.output.append(helper.make_tensor_value_info(output, kind, [_ROWS, *shape], meaning))

    def _add_constant(self, value: np.ndarray[Any, Any] | float) -> str:
        name = self._choose_name("")
        array = value if isinstance(value, np.ndarray) else np.array(value, np.float64)
        self.proto.initializer.append(numpy_helper.from_array(array, name))
        return name

    def _choose_name(self, wanted: str) -> str:
        name = wanted or f"flobc_{next(self._numbers)}"
        while name in self._taken:
            name += "_"
        return name


def write_onnx(model: Model, folder: Path, out: Path) -> None:
    """Write the ``model`` that was loaded from ``folder`` to a new file. It must not be a pretrained model.

    Raises:
        UsageError: The file exists.
    """
    if model.encoding["format"] == FORMAT:
        encoding = read_encoding(model.encoding, str(folder))
        graph, scores = _build_table_graph(encoding, load_table_network(folder, model.encoding))
    else:
        graph, scores = _build_array_graph(folder)
    _add_predictions(graph, scores, replace(read_target(model.encoding), threshold=model.threshold))

    proto = helper.make_model_gen_version(
        graph.proto, opset_imports=_OPSETS, producer_name="FLoBC", producer_version=__version__
    )
    properties = describe_origin(model) | {"classes": json.dumps(model.classes)}
    if model.threshold is not None:
        properties["threshold"] = json.dumps(asdict(model.threshold))
    helper.set_model_props(proto, properties)
    onnx.checker.check_model(proto, full_check=True)
    write_atomically(out, [proto.SerializeToString()], overwrite=False)


def _build_table_graph(encoding: TableEncoding, network: TableNetwork) -> tuple[_Graph, str]:
    """Return a graph, and the name of the network's outputs in it."""
    columns = [column for column in encoding.columns if column.width]
    graph = _Graph([_describe_input(column) for column in columns])

    parts = []
    for column in columns:
        cells = graph.add("Unsqueeze", column.name, np.array([1]))  # (N, 1)
        is_category = column.kind == "category"
        parts += [_add_category(graph, encoding, column, cells)] if is_category else _add_quantity(graph, column, cells)
    values = graph.add("Concat", *(graph.add("Cast", part, to=TensorProto.FLOAT) for part in parts), axis=1)

    for index, layer in enumerate(network.layers):
        values = graph.add("Gemm", graph.add("Relu", values) if index else values, layer.weight, layer.bias, transB=1)
    return graph, values


def _describe_input(column: Column) -> onnx.ValueInfoProto:
    if column.kind == "category":
        meaning = f"One of {json.dumps(column.values, ensure_ascii=False)}; an empty text if it is missing."
        return helper.make_tensor_value_info(column.name, TensorProto.STRING, [_ROWS], meaning)

    unit = "Days since 1970-01-01" if column.kind == "date" else "Hours" if column.format == HOURS else "A number"
    limits = "".join(f" Give {number:g} for {text}." for text, number in column.limits)
    return helper.make_tensor_value_info(column.name, TensorProto.DOUBLE, [_ROWS], f"{unit}; NaN if missing.{limits}")


def _add_category(graph: _Graph, encoding: TableEncoding, column: Column, cells: str) -> str:
    """Return the name of the column's one-hot inputs. An unknown value gives only zeros."""
    known = {*column.values, *dict(column.codes), *column.missing}
    spellings = {unicodedata.normalize(form, text) for text in known for form in ("NFC", "NFD")}
    spellings |= {text + ending for text in known for ending in ("", ".0", ",0") if text}
    spellings |= {case(text) for text in (*UNKNOWN, *column.missing) for case in (str.lower, str.upper, str.title)}
    texts = sorted(spellings | {"NaN"})

    table = Table(column.name, {column.name: texts}, [""] * len(texts), range(len(texts)))
    one_hot = encode(column, apply_schema(table, replace(encoding, columns=(column,))))
    places = {text: int(row.argmax()) for text, row in zip(texts, one_hot, strict=True) if row.any()}
    keys: dict[str, Any] = {"keys_strings": list(places), "values_int64s": list(places.values()), "default_int64": -1}
    return graph.add("Equal", graph.add("LabelEncoder", cells, domain="ai.onnx.ml", **keys), np.arange(column.width))


def _add_quantity(graph: _Graph, column: Column, numbers: str) -> list[str]:
    """Return the names of the inputs for a number or a date, as ``encode_numbers`` computes them."""
    is_missing = graph.add("IsNaN", numbers)
    for code in list_missing_numbers(column):
        is_missing = graph.add("Or", is_missing, graph.add("Equal", numbers, code))

    deviations = graph.add("Div", graph.add("Sub", numbers, column.mean), column.scale)
    parts = [graph.add("Clip", deviations, -MAX_DEVIATIONS, MAX_DEVIATIONS)]
    if column.kind == "date":
        angle = graph.add("Mul", numbers, RADIANS_PER_DAY)
        # Earlier releases of onnxruntime have no cosine of doubles.
        parts += [graph.add("Sin", angle), graph.add("Sin", graph.add("Add", angle, np.pi / 2))]

    inputs = [graph.add("Where", is_missing, 0.0, part) for part in parts]
    return [*inputs, is_missing] if column.gaps else inputs


def _build_array_graph(folder: Path) -> tuple[_Graph, str]:
    """Like :func:`_build_table_graph`, for a model of images or arrays."""
    from flobc.learning.tasks.traced_model import trace_to_onnx  # noqa: PLC0415 - loads torch

    traced = trace_to_onnx(folder, _OPSETS[0].version, _ROWS).graph
    graph = _Graph(traced.input)
    graph.proto.node.extend(traced.node)
    graph.proto.initializer.extend(traced.initializer)
    for node in graph.proto.node:
        del node.metadata_props[:]  # stack traces, with the paths of this machine
    return graph, traced.output[0].name


def _add_predictions(graph: _Graph, outputs: str, target: Target) -> None:
    """Add the graph's outputs, as ``Target.decode`` computes them."""
    scores = graph.add("Cast", outputs, to=TensorProto.DOUBLE)
    if not target.classes:
        if target.is_hazard:
            numbers = graph.add("Exp", scores)
        else:
            numbers = graph.add("Add", graph.add("Mul", scores, target.scale), target.mean)
        graph.add_output(
            "prediction", graph.add("Squeeze", numbers, np.array([1])), TensorProto.DOUBLE, (), target.name
        )
        return

    shares = graph.add("Softmax", scores, axis=1)
    if target.threshold is None:
        places = graph.add("ArgMax", outputs, axis=1, keepdims=0)
    else:
        event = target.classes.index(target.threshold.event)
        is_below = graph.add("Less", graph.add("Gather", shares, np.array(event), axis=1), target.threshold.probability)
        places = graph.add("Where", is_below, np.array(1 - event), np.array(event))

    names = graph.add("Gather", np.array(target.classes, object), places)
    graph.add_output("prediction", names, TensorProto.STRING, (), target.name)
    meaning = f"For the classes {json.dumps(target.classes, ensure_ascii=False)}."
    graph.add_output("probabilities", shares, TensorProto.DOUBLE, (len(target.classes),), meaning)
