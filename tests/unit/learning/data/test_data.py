"""Readers of IDX, NPZ and CSV accept what is right and name what is wrong; fetching is all or nothing."""

import gzip
import hashlib
import io
import json
import socket
import threading
import zipfile
from contextlib import suppress
from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler

import numpy as np
import pytest

from flobc.errors import DataError, UsageError
from flobc.learning.data import download
from flobc.learning.data.csv_tables import read_csv
from flobc.learning.data.mnist_files import find_image_set, read_idx, read_idx_pair
from flobc.learning.data.partitioning import parse_scheme
from flobc.learning.data.party_files import MANIFEST_NAME, read_examples, split_to_directory
from flobc.learning.task_api.task import DataSource, Examples
from flobc.learning.tasks import get_task


def pack_idx(array):
    return bytes([0, 0, 8, array.ndim]) + np.array(array.shape, ">u4").tobytes() + array.astype(np.uint8).tobytes()


def write_idx_set(directory, train=60, test=20, packed=True):
    directory.mkdir(parents=True, exist_ok=True)
    rng = np.random.default_rng(0)
    for prefix, count in (("train", train), ("t10k", test)):
        images, labels = rng.integers(0, 256, (count, 28, 28)), np.arange(count) % 10
        for name, array in ((f"{prefix}-images-idx3-ubyte", images), (f"{prefix}-labels-idx1-ubyte", labels)):
            raw = pack_idx(array)
            path = directory / (f"{name}.gz" if packed else name)
            path.write_bytes(gzip.compress(raw) if packed else raw)


@pytest.mark.parametrize("packed", [True, False])
@pytest.mark.parametrize("name", ["mnist", "fashion-mnist"])
def test_idx_sets_keep_their_test_part(tmp_path, name, packed):
    write_idx_set(tmp_path / name, packed=packed)
    splits = get_task(name).load(DataSource(tmp_path))
    assert (len(splits.train), len(splits.validation), len(splits.test)) == (50, 10, 20)
    assert splits.train.features.shape == (50, 1, 28, 28)
    assert splits.train.features.dtype == np.float32
    assert splits.train.labels.dtype == np.int64
    assert 0.0 <= splits.train.features.min() < splits.train.features.max() <= 1.0
    assert np.array_equal(splits.test.labels, np.arange(20) % 10)
    assert get_task(name).load(DataSource(tmp_path, seed=2)).validation.digest() == splits.validation.digest()


def test_the_data_directory_comes_before_the_systems_data_sets(tmp_path, monkeypatch):
    monkeypatch.setattr("flobc.learning.data.mnist_files.SYSTEM_DATA_SETS", tmp_path / "system")
    for place in ("system", "own"):
        (tmp_path / place / "fashion-mnist").mkdir(parents=True)
        assert find_image_set("fashion-mnist", tmp_path / "own") == tmp_path / place / "fashion-mnist"


def test_missing_data_says_how_to_fetch_it(tmp_path, monkeypatch):
    monkeypatch.setattr("flobc.learning.data.mnist_files.SYSTEM_DATA_SETS", tmp_path / "system")
    with pytest.raises(DataError, match="set FLOBC_DATA_DIR and run: flobc data fetch mnist"):
        get_task("mnist").load(DataSource())
    with pytest.raises(DataError, match="run: flobc data fetch fashion-mnist"):
        get_task("fashion-mnist").load(DataSource(tmp_path))


GOOD_IDX = pack_idx(np.zeros((2, 28, 28)))


@pytest.mark.parametrize(
    ("name", "raw", "message"),
    [
        ("a", b"", "starts with nothing"),
        ("a", b"\x01" + GOOD_IDX[1:], "not an IDX file"),
        ("a", bytes([0, 0, 13]) + GOOD_IDX[3:], "not an IDX file of bytes"),
        ("a", GOOD_IDX[:10], "ends inside its header"),
        ("a", GOOD_IDX[:-1], "but holds 1567"),
        ("a", GOOD_IDX + b"\0", "but holds 1569"),
        ("a.gz", GOOD_IDX, "Cannot read"),
        ("a.gz", gzip.compress(GOOD_IDX)[:-9], "Cannot read"),
        ("a", bytes([0, 0, 8, 3, *b"\x80\0\0\0" * 2, 0, 0, 0, 4]), f"{2**64} bytes.*but holds 0"),
        ("a", bytes([0, 0, 8, 100, *b"\0\0\0\1" * 100, 7]), "100 dimensions"),
    ],
    ids=["empty", "magic", "type", "header", "short", "long", "not-gzip", "cut-gzip", "2^64", "dimensions"],
)
def test_invalid_idx(tmp_path, name, raw, message):
    (tmp_path / name).write_bytes(raw)
    with pytest.raises(DataError, match=message):
        read_idx(tmp_path / name)


@pytest.mark.parametrize(
    ("images", "labels", "message"),
    [
        (np.zeros((2, 27, 28)), np.zeros(2), "28x28"),
        (np.zeros((2, 28, 28)), np.zeros(3), "2 images, but .* 3 labels"),
        (np.zeros((2, 28, 28)), np.full(2, 10), "labels 0 to 9"),
        (np.zeros((2, 28, 28)), None, "no train-labels IDX file"),
    ],
)
def test_invalid_idx_pairs(tmp_path, images, labels, message):
    (tmp_path / "train-images-idx3-ubyte").write_bytes(pack_idx(images))
    if labels is not None:
        (tmp_path / "train-labels-idx1-ubyte").write_bytes(pack_idx(labels))
    with pytest.raises(DataError, match=message):
        read_idx_pair(tmp_path, "train")


def test_csv_and_npz_hold_the_same_examples(tmp_path):
    rng = np.random.default_rng(0)
    features, labels = rng.standard_normal((30, 4)).astype(np.float32), rng.integers(0, 3, 30)
    np.savez(tmp_path / "own.npz", features=features, labels=labels)
    lines = ["a,b,label,c,d"]
    for row, label in zip(features.tolist(), labels, strict=True):
        lines.append(",".join(map(repr, [*row[:2], int(label), *row[2:]])))
    (tmp_path / "own.csv").write_text("\ufeff" + "\r\n".join(lines) + "\r\n")
    one, other = read_examples(tmp_path / "own.npz"), read_examples(tmp_path / "own.csv")
    assert one.digest() == other.digest()
    assert read_csv(tmp_path / "own.csv", label="d").labels.dtype == np.float32


@pytest.mark.parametrize(
    ("header", "message"),
    [
        ("time,dose,label,label", "Columns 3 and 4 of .* are both called 'label'"),
        ("dose,time,dose,label", "Columns 1 and 3 of .* are both called 'dose'"),
        (",time,dose,label", "Column 1 of .* has no name"),
        ("patient,time,dose,label", r"'patient' of .* numbers the rows \(100, 101, 102 ...\)"),
        ("label,patient id,dose,x", "'patient id' of .* numbers the rows"),
        ("label,Unnamed: 0,dose,x", "'Unnamed: 0' of .* numbers the rows"),
    ],
)
def test_invalid_columns(tmp_path, header, message):
    """What would be learnt from by mistake, or in the place of something else."""
    path, rng = tmp_path / "own.csv", np.random.default_rng(0)
    values = rng.normal(size=(20, 4)).round(3)
    values[:, 0], values[:, 1], values[:, 3] = np.arange(100, 120), rng.permutation(20) * 7, rng.integers(0, 2, 20)
    path.write_text("\n".join([header, *(",".join(map(str, row)) for row in values)]))
    with pytest.raises(DataError, match=message):
        read_examples(path)


def test_invalid_gap_is_placed(tmp_path):
    """One missing value among thousands is found by its line and column, or by its indices."""
    table = np.random.default_rng(0).normal(size=(50, 3)).round(3)
    table[:, 2] = np.arange(50) % 2
    table[30, 1] = np.nan
    (tmp_path / "own.csv").write_text("a,b,label\n" + "\n".join(",".join(map(str, row)) for row in table))
    with pytest.raises(DataError, match=r"Line 32 of .* has 'nan' in column 'b'"):
        read_examples(tmp_path / "own.csv")
    np.savez(tmp_path / "own.npz", features=table[:, :2], labels=table[:, 2])
    with pytest.raises(DataError, match=r"features have nan in row 30, column 1"):
        read_examples(tmp_path / "own.npz")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "no column 'label'"),
        ("a,labels\n1,2\n", "did you mean 'labels'"),
        ("1,2\n3,4\n", "should name the columns, but is '1, 2'"),
        ("a,label\n", "holds no examples"),
        ("a,label\n1,2\n3\n", "Line 3 of .* has 1 values, but there are 2 columns"),
        ("a,label\n1,2,3\n", "Line 2 of .* has 3 values"),
        ("a,label\n1,2\n\nx,4\n", "Line 4 of .* has 'x' in column 'a'"),
        ("a,label\n1,\n", "has '' in column 'label'"),
        ("a,label\nnan,1\n", "not finite"),
        ("a,label\n1,inf\n", "not finite"),
        (b"a,label\n\xff\xfe,1\n", "Line 2 of .* in column 'a', not a number"),
        ("a,label\n" + "x" * 200_000 + ",1\n", "Line 2 of .* has more than 131072 bytes in column 'a'"),
    ],
)
def test_invalid_csv(tmp_path, text, message):
    path = tmp_path / "own.csv"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    with pytest.raises(DataError, match=message):
        read_examples(path)


@pytest.mark.parametrize(
    ("arrays", "message"),
    [
        ({"features": np.zeros((2, 2))}, "should hold the arrays features and labels, but holds features"),
        ({"features": np.zeros((2, 2)), "labels": np.zeros(3)}, "2 examples and 3 labels"),
        ({"features": np.zeros((0, 2)), "labels": np.zeros(0)}, "no examples"),
        ({"features": np.full((2, 2), np.inf), "labels": np.zeros(2)}, "not finite"),
        ({"features": np.zeros((2, 2)), "labels": np.array(["a", "b"])}, "should hold numbers"),
        ({"features": np.zeros((2, 2)), "labels": np.array(3)}, "one row per example"),
        ({"features": np.array([{}, {}]), "labels": np.zeros(2)}, "plain numbers"),
    ],
)
def test_invalid_npz(tmp_path, arrays, message):
    np.savez(tmp_path / "own.npz", **arrays)
    with pytest.raises(DataError, match=message):
        read_examples(tmp_path / "own.npz")


@pytest.mark.slow
def test_invalid_npz_of_any_damage(tmp_path):
    """Whatever zipfile, zlib or numpy makes of a flipped byte is one sentence."""
    path = tmp_path / "own.npz"
    rng = np.random.default_rng(0)
    np.savez_compressed(path, features=rng.standard_normal((20, 4)), labels=rng.integers(0, 3, 20))
    whole = path.read_bytes()
    for place in range(len(whole)):
        path.write_bytes(whole[:place] + bytes([whole[place] ^ 0x55]) + whole[place + 1 :])
        with suppress(DataError):
            read_examples(path)


def test_invalid_npz_that_claims_more_than_memory_holds(tmp_path):
    path = tmp_path / "own.npz"
    header = io.BytesIO()
    np.lib.format.write_array_header_1_0(header, {"descr": "<f4", "fortran_order": False, "shape": (10**12, 4)})
    with zipfile.ZipFile(path, "w") as archive:
        for name in ("features.npy", "labels.npy"):
            archive.writestr(name, header.getvalue())
    with pytest.raises(DataError, match="Cannot read"):
        read_examples(path)


def test_invalid_files(tmp_path):
    np.save(tmp_path / "one.npy", np.zeros(3))
    (tmp_path / "one.npy").rename(tmp_path / "one.npz")
    with pytest.raises(DataError, match="not an archive of several"):
        read_examples(tmp_path / "one.npz")
    (tmp_path / "own.npz").write_bytes(b"PK not really")
    with pytest.raises(DataError, match="Cannot read"):
        read_examples(tmp_path / "own.npz")
    with pytest.raises(DataError, match="There is no file"):
        read_examples(tmp_path / "absent.csv")
    with pytest.raises(DataError, match=r"expected a \.npz or \.csv file, found the ending '\.txt'"):
        read_examples(tmp_path / "own.txt")


def test_split_writes_one_file_per_party_and_a_manifest(tmp_path):
    source = Examples(np.random.default_rng(0).random((50, 3)).astype(np.float32), np.arange(50) % 5)
    manifest = split_to_directory(source, tmp_path / "out", 4, parse_scheme("dirichlet:0.5"), 7)

    written = json.loads((tmp_path / "out" / MANIFEST_NAME).read_text())
    assert written["scheme"] == manifest.scheme == "dirichlet:0.5"
    assert written["source_digest"] == source.digest()
    assert sum(party["examples"] for party in written["parties"]) == 50
    for party in written["parties"]:
        assert read_examples(tmp_path / "out" / party["file"]).digest() == party["digest"]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["out"]

    again = split_to_directory(source, tmp_path / "again", 4, parse_scheme("dirichlet:0.5"), 7)
    assert again == manifest
    with pytest.raises(UsageError, match="exists already"):
        split_to_directory(source, tmp_path / "out", 4, parse_scheme("iid"), 7)


def test_split_reads_a_path(tmp_path):
    np.savez(tmp_path / "own.npz", features=np.zeros((9, 2)), labels=np.arange(9))
    manifest = split_to_directory(tmp_path / "own.npz", tmp_path / "out", 3, parse_scheme("iid"), 0)
    assert [party.examples for party in manifest.parties] == [3, 3, 3]


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *arguments):
        pass


@pytest.fixture
def origin(tmp_path, monkeypatch):
    """The folder from which a local HTTP server serves two files as the data set mnist."""
    folder = tmp_path / "origin"
    folder.mkdir()
    checksums = {}
    for name, content in {"a.gz": b"one", "b.gz": b"two"}.items():
        (folder / name).write_bytes(content)
        checksums[name] = hashlib.sha256(content).hexdigest()
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=folder)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setitem(
            download.SOURCES, "mnist", download.Mirror(f"http://127.0.0.1:{server.server_port}/", checksums)
        )
        yield folder
        server.shutdown()


def test_fetch_downloads_once_and_for_every_user(tmp_path, origin):
    lines = []
    (tmp_path / "data" / "mnist").mkdir(parents=True)  # an empty folder is no obstacle
    target = download.fetch_data_set("mnist", tmp_path / "data", lines.append)
    assert {path.name: path.read_bytes() for path in target.iterdir()} == {"a.gz": b"one", "b.gz": b"two"}
    assert (target / "a.gz").stat().st_mode & 0o777 == 0o644
    assert lines == ["downloading a.gz", "downloading b.gz", f"mnist is in {target}"]
    (origin / "a.gz").unlink()
    assert download.fetch_data_set("mnist", tmp_path / "data", lines.append) == target
    assert "already" in lines[-1]


def test_invalid_files_of_the_user_are_not_replaced(tmp_path, origin):
    target = download.fetch_data_set("mnist", tmp_path / "data", print)
    (target / "b.gz").write_bytes(b"mine")
    with pytest.raises(DataError, match=r"its b\.gz differs from the published file"):
        download.fetch_data_set("mnist", tmp_path / "data", print)
    assert (target / "b.gz").read_bytes() == b"mine"


@pytest.mark.parametrize(("content", "message"), [(b"changed", "wrong checksum"), (None, "HTTP status 404")])
def test_invalid_download_leaves_nothing(tmp_path, origin, content, message):
    (origin / "b.gz").unlink()
    if content is not None:
        (origin / "b.gz").write_bytes(content)
    with pytest.raises(DataError, match=rf"b\.gz .*{message}"):
        download.fetch_data_set("mnist", tmp_path / "data", print)
    assert not list((tmp_path / "data").iterdir())


def test_without_a_network_one_sentence_says_where_to_put_the_files(tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with socket.socket() as unanswered:
        unanswered.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{unanswered.getsockname()[1]}/"
        monkeypatch.setitem(download.SOURCES, "mnist", download.Mirror(url, {"a.gz": "0" * 64, "b.gz": "0" * 64}))
        with pytest.raises(DataError) as refused:
            download.fetch_data_set("mnist", tmp_path, print)
    assert str(refused.value) == (
        f"Cannot download {url}a.gz (no connection); check the network, or get a.gz, b.gz in another way and put them "
        f"into {tmp_path / 'mnist'}."
    )


def test_invalid_name_of_a_data_set(tmp_path):
    with pytest.raises(UsageError, match="did you mean 'mnist'"):
        download.fetch_data_set("mnits", tmp_path, print)
