"""Every pod of both charts, and every container command in the docs, fits the image in which it runs."""

import functools
import json
import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import PurePosixPath

import pytest

from flobc.ops.local.kafka import KAFKA_VERSION
from tests.support.chart import EXAMPLES, LOADER, ROOT, Item, list_pods, render, render_example, yaml
from tests.support.images import IMAGES, Image
from tests.support.site_chart import get_study_template, render_site

DOCKERFILE = (ROOT / "services" / "Dockerfile").read_text()
BUILTINS = {":", "[", "cd", "echo", "exit", "export", "kill", "read", "set", "test", "trap", "true", "umask", "wait"}
BEFORE_A_COMMAND = {"!", "{", "}", "do", "done", "elif", "else", "exec", "fi", "if", "then", "until", "while"}
SOURCES = (*EXAMPLES, "monitoring", "site", "skaffold")


@dataclass(frozen=True)
class Container:
    """A container, its pod, and the files that it mounts from ConfigMaps, by their paths."""

    name: str
    spec: Item
    pod: Item
    files: dict[str, str]

    @property
    def image(self) -> Image:
        return find_image(self.spec["image"])

    @property
    def command(self) -> list[str]:
        """What Kubernetes starts: ``command`` replaces the entry point and its arguments, ``args`` only these."""
        if "command" in self.spec:
            return [*self.spec["command"], *self.spec.get("args", ())]
        return [*self.image.entrypoint, *self.spec.get("args", self.image.command)]

    @property
    def mounts(self) -> dict[PurePosixPath, Item]:
        return {PurePosixPath(mount["mountPath"]): mount for mount in self.spec.get("volumeMounts", ())}


def find_image(reference: str) -> Image:
    """The facts of an image. FLoBC's own add an entry point, a user and one program to Python's."""
    for image in IMAGES.values():
        if image.image == reference:
            return image
    own = re.fullmatch(r"(?:.*/)?flobc-(\w+)(?:[:@].*)?", reference)
    assert own, f"{reference} is not in tests/support/images.yaml; read its Dockerfile and update the table."
    entrypoint = re.search(rf'title="flobc-{own[1]}".*?^ENTRYPOINT (.*?)$', DOCKERFILE, re.DOTALL | re.MULTILINE)
    user = re.search(r"(?m)^USER (\S+)", DOCKERFILE)
    assert entrypoint
    assert user
    python = IMAGES["python"]
    added = {"entrypoint": json.loads(entrypoint[1]), "command": (), "user": user[1]}
    return python.model_copy(update=added | {"programs": (*python.programs, "flobc")})


@functools.cache
def list_containers(source: str) -> list[Container]:
    if source == "site":
        items = render_site()
        study = get_study_template(items)
        for container in study["spec"]["initContainers"]:  # the site adds the study's folder when it starts the pod
            container["volumeMounts"].append({"name": "study", "mountPath": "/study/work"})
        items.append(study | {"kind": "Pod", "metadata": {"name": "study", "labels": {}}})
    elif source == "skaffold":
        items = [yaml.load((ROOT / "k8s" / "verify-job.yaml").read_text(), LOADER)]
    elif source == "monitoring":
        items = render({"monitoring": {"bundled": {"enabled": True}}})
    else:
        items = render_example(source)
    maps = {item["metadata"]["name"]: item.get("data", {}) for item in items if item["kind"] == "ConfigMap"}
    return [
        Container(f"{name}/{spec['name']}", spec, pod, dict(list_files(spec, pod, maps)))
        for name, _, pod in list_pods(items)
        for spec in (*pod.get("initContainers", ()), *pod["containers"])
    ]


def list_files(container: Item, pod: Item, maps: dict[str, Item]) -> Iterator[tuple[str, str]]:
    names = {volume["name"]: volume["configMap"]["name"] for volume in pod.get("volumes", ()) if "configMap" in volume}
    for mount in container.get("volumeMounts", ()):
        for key, text in maps.get(names.get(mount["name"], ""), {}).items():
            yield f"{mount['mountPath']}/{key}", text


def list_programs(command: list[str], files: dict[str, str]) -> set[str]:
    """The programs that a command needs, with those of a shell's script."""
    if command[0] != "sh":
        return {command[0]}
    return list_called(command[2] if command[1] == "-c" else files[command[1]])


def list_called(script: str) -> set[str]:
    """The programs that a POSIX script calls."""
    script = re.sub(r"(?s)<<END\n.*?\nEND", "", script)  # a here-document is no command
    script = re.sub(r"\$\(\(.*?\)\)|\\\n|(?<!\S)#.*|\d?>&\d", "", script)
    inner = re.compile(r"\$\(([^()]*)\)")
    called = {name for text in inner.findall(script) for name in list_called(text)}
    functions = set(re.findall(r"(\w+)\(\)", script))
    words = shlex.shlex(inner.sub("X", script).replace("\n", " ;\n"), posix=True, punctuation_chars=";&|()")
    words.whitespace_split = True
    words.commenters = ""
    is_first = True
    for word in words:
        if word and set(word) <= set(";&|()"):
            is_first = True
        elif is_first and word not in BEFORE_A_COMMAND and not re.match(r"\w+=|>", word):
            called.add(word)
            is_first = False
    return called - BUILTINS - functions - {"for"}  # like a program, it is followed by words that are no commands


def list_commands(container: Container) -> Iterator[list[str]]:
    yield container.command
    probes = [container.spec.get(f"{kind}Probe", {}) for kind in ("startup", "liveness", "readiness")]
    for action in (*probes, *container.spec.get("lifecycle", {}).values()):
        if "exec" in action:
            yield action["exec"]["command"]


def list_missing(image: Image, command: list[str], files: dict[str, str]) -> set[str]:
    return list_programs(command, files) - {*image.programs, *image.busybox, *image.entrypoint[:1]}


def find_written_folder(container: Container, setting: str) -> PurePosixPath:
    if setting.startswith("/"):
        return PurePosixPath(setting)
    variables = [f"{each['name']}={each.get('value')}" for each in container.spec.get("env", ())]
    text = "\n".join([" ".join(container.command), *variables, *container.files.values()])
    match = re.search(rf"{re.escape(setting)}[= ](/[\w/.-]*)", text)
    assert match, f"{container.name} does not set {setting}"
    return PurePosixPath(match[1])


def test_the_programs_of_a_script_are_found() -> None:
    script = """
        own() { mv a b; } # curl
        if [ "$(id -u)" = $((1 + 2)) ]; then A=b own | grep -P "a; b" >&2; fi
        for name in a b; do rm "$name"; done
        exec java \\
            -version
    """
    assert list_called(script) == {"mv", "id", "grep", "rm", "java"}


def test_the_table_has_exactly_the_images_and_tags_in_use() -> None:
    used = {container.spec["image"] for source in SOURCES for container in list_containers(source)}
    used |= {f"apache/kafka:{KAFKA_VERSION}", *re.findall(r"(?m)^ARG BASE=(.*)", DOCKERFILE)}
    assert {name for name in used if "flobc-" not in name} == {image.image for image in IMAGES.values()}
    assert "\nVOLUME" not in DOCKERFILE, "find_image assumes that FLoBC's images declare no volume"


@pytest.mark.parametrize("source", SOURCES)
def test_no_volume_of_an_image_covers_a_part_of_a_mount(source: str) -> None:
    """Unless a mount has exactly a declared path, the runtime puts a folder of the node there."""
    for container in list_containers(source):
        for volume in set(map(PurePosixPath, container.image.volumes)) - container.mounts.keys():
            assert container.mounts.keys().isdisjoint(volume.parents), f"{container.name}: {volume}"


@pytest.mark.parametrize("source", SOURCES)
def test_a_server_writes_only_to_volumes_of_its_pod(source: str) -> None:
    for container in list_containers(source):
        volumes = {volume["name"]: volume for volume in container.pod.get("volumes", ())}
        for setting in container.image.writes:
            folder = find_written_folder(container, setting)
            places = {*container.mounts, *map(PurePosixPath, container.image.volumes)}
            nearest = next((path for path in (folder, *folder.parents) if path in places), None)
            assert nearest in container.mounts, f"{container.name}: {folder}"
            mount = container.mounts[nearest]
            assert not mount.get("readOnly"), f"{container.name}: {folder}"
            assert volumes.get(mount["name"], {}).keys().isdisjoint({"configMap", "secret", "projected"})


@pytest.mark.parametrize("source", SOURCES)
def test_commands_scripts_and_probes_call_only_programs_of_their_image(source: str) -> None:
    for container in list_containers(source):
        for command in list_commands(container):
            assert not list_missing(container.image, command, container.files), container.name


@pytest.mark.parametrize("source", SOURCES)
def test_kubernetes_can_tell_that_no_container_runs_as_root(source: str) -> None:
    """Under runAsNonRoot, the kubelet refuses an image whose user is a name, unless the pod gives a number."""
    for container in list_containers(source):
        context = container.pod["securityContext"] | container.spec["securityContext"]
        user = str(context.get("runAsUser") or container.image.user).partition(":")[0]
        assert re.fullmatch(r"[1-9]\d*", user), container.name


def test_the_container_commands_in_the_docs_fit_their_images() -> None:
    text = "\n".join(path.read_text() for path in (ROOT / "docs").rglob("*.md"))
    started = re.findall(r"(?m)^docker run .*? (\S+:\d[\w.-]*)(.*)", text)
    executed = re.findall(r"kubectl .*?exec (\S+) -- (\S+)", text)
    assert started
    assert executed
    for reference, arguments in started:
        image = find_image(reference)
        assert not list_missing(image, [*image.entrypoint, *(arguments.split() or image.command)], {})
    for pod, program in executed:
        image = next((image for name, image in IMAGES.items() if name in pod), find_image("flobc-ledger"))
        assert not list_missing(image, [program], {}), pod


def test_skaffold_can_copy_files_into_the_images_and_run_its_hook() -> None:
    config = yaml.load((ROOT / "skaffold.yaml").read_text(), LOADER)
    patches = [patch for profile in config["profiles"] for patch in profile["patches"]]
    (hook,) = next(patch["value"] for patch in patches if patch["path"].endswith("/sync"))["hooks"]["after"]
    for command in (["tar"], ["rm"], hook["container"]["command"]):
        assert not list_missing(IMAGES["python"], command, {})
