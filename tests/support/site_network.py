"""Small servers and plans for tests of a study's network."""

from flobc.host.listeners import listen
from flobc.studies.site.study_folder import PLAN, NodePlan, StudyFolder


def echo(connection):
    while piece := connection.recv(1 << 16):
        connection.sendall(piece)


def serve(tunnels, handle):
    """Start a server, and return its address."""
    listener = listen("127.0.0.1", 0)
    tunnels.serve(listener, handle)
    return f"127.0.0.1:{listener.getsockname()[1]}"


def write_plan(root, **fields):
    plain = {"dataset": "patients", "rounds": 1, "seed": 0, "dp_epsilon": None, "environment": {}, "data": ""}
    folder = StudyFolder(root)
    folder.create()
    folder.input.mkdir(exist_ok=True)
    (folder.input / PLAN).write_text(NodePlan(**plain | fields).model_dump_json())
