"""Sites with real directories and services, but with a board in memory, a virtual clock, and studies that never run."""

import itertools
import os
import threading
import time
from contextlib import chdir, contextmanager
from dataclasses import replace
from unittest.mock import patch

from flobc.adapters.filesystem.site_requests import SiteFiles
from flobc.adapters.prometheus import Metrics
from flobc.protocol.encoding import compute_digest
from flobc.runtime.connection_monitor import ConnectionMonitor, list_certificate_files
from flobc.runtime.credentials import KafkaAccess
from flobc.studies.rules.presence import HEARTBEAT_S, OFFLINE_S
from flobc.studies.site.directory import SiteDirectory, create_site
from flobc.studies.site.job_folder import CHECK
from flobc.studies.site.overview import Overview
from flobc.studies.site.requests import encode_request, get_queue
from flobc.studies.site.study_folder import PROGRESS, Progress
from flobc.study_proof.federation import build_federation_file
from flobc_site.board_link import BoardLink
from flobc_site.job import Job
from flobc_site.presence_link import PresenceLink
from flobc_site.service import KafkaLinks, SiteService
from tests.support.memory_topics import MemoryBroker
from tests.support.studies import NAMES, PASSED, build_proposal
from tests.support.waiting import start, wait_until

STANDING = "approve: [{code: none}]"


def run_job(assignment, table):
    data = assignment.folder / "data"
    for name in assignment.datasets:
        (data / name).mkdir(parents=True)
        for file in table.iterdir() if table.is_dir() else [table]:
            (data / name / (file.name if table.is_dir() else f"patients{table.suffix}")).symlink_to(file)
        if table.with_name("base").is_dir():  # a pretrained model
            (data / name).with_name("base").symlink_to(table.with_name("base"))
    with chdir(assignment.folder), patch.dict(os.environ):
        return Job(assignment.folder / "input", data).check()


class RecordingRunner:
    """A runner whose studies do nothing until a test ends them.

    Jobs find ``check``, and hang while that is None. With a ``table``, they really run on it, in this process.
    """

    def __init__(self):
        self.running = {}
        self.starts = []
        self.has_sandbox = True
        self.missing = set()
        self.check = PASSED
        self.table = None
        self.jobs = {}
        self.checked = 0

    def is_isolating(self):
        return self.has_sandbox

    def describe_missing(self, path):
        return f"{path} is missing" if path in self.missing else None

    def list_refusals(self):
        return []

    def list_started(self):
        while self.jobs and self.check is not None:
            _, job = self.jobs.popitem()
            check = self.check if self.table is None else run_job(job, self.table)
            (job.folder / "work" / CHECK).write_text(check.model_dump_json())
        return dict.fromkeys(self.running | self.jobs)

    def start(self, assignment):
        if assignment.is_job:
            self.jobs[assignment.name] = assignment
            self.checked += 1
            return
        assert all(other.slot != assignment.slot for other in self.running.values()), "two studies on one port"
        self.running[assignment.name] = assignment
        self.starts.append(assignment.name)

    def stop(self, name):
        del (self.jobs if name in self.jobs else self.running)[name]


class MemorySite:
    def __init__(self, sites, name):
        self.name = name
        self.root = sites.folder / name
        self.directory = SiteDirectory(self.root)
        self.files = SiteFiles(self.root)
        self.runner = RecordingRunner()
        self.link = None
        self.kafka = KafkaAccess(kafka="kafka:9092")
        self._sites = sites

    def start(self):
        """Start the site, or start it again as after a crash, which its studies do not survive."""
        self.stop()
        self.runner.running.clear()
        self.runner.jobs.clear()

        self.link = BoardLink(lambda: self._sites.broker.open("board"), self._sites.federation)
        self.presence = PresenceLink(
            lambda: self._sites.broker.open("heartbeats"),
            self.directory.load_secrets().identity,
            self._sites.federation,
            lambda: self._sites.now_s,
        )
        self.metrics = Metrics()
        monitor = ConnectionMonitor(self.metrics, list_certificate_files(self.kafka))
        links = KafkaLinks(self.kafka, self.link, self.presence, monitor)

        self.service = SiteService(self.directory, self._sites.federation, links, self.runner, self.files, self.metrics)
        self.link.start()

    def stop(self):
        if self.link is not None:
            stopped = start(self.link.stop)
            wait_until(lambda: self._sites.broker.interrupt_reads() or stopped.done())

    def set_policy(self, dataset="", slots=2):
        self.directory.policy.write_text(f"slots: {slots}\ndatasets:\n  patients: {{path: /patients, {dataset}}}\n")

    @property
    def overview(self):
        return Overview.model_validate_json(self.files.read("overview.json"))

    def get_view(self, study="relapse"):
        return self.overview.find_study(study)

    def get_answer(self, study="relapse", site=None):
        return str(self.overview.find_study(study).sites[site or self.name])

    def submit(self, request):
        name = f"{next(self._sites.numbers):09}"
        self.files.submit(get_queue(request), name, encode_request(request))
        return name

    def ask(self, request):
        """Return why the site refuses a request, or an empty text."""
        name = self.submit(request)
        self._sites.settle()
        return self.overview.answers[get_queue(request)][name]

    def report(self, study="relapse", **progress):
        (self.root / "studies" / study / "work" / PROGRESS).write_text(Progress(**progress).model_dump_json())


class MemorySites(dict):
    """The sites by name. ``now_s`` is their clock."""

    def __init__(self, folder, federation=None):
        super().__init__()
        self.folder = folder
        self.broker = MemoryBroker()
        self.now_s = int(time.time())
        self.numbers = itertools.count()
        self.federation = federation
        self.is_away = False

    def add(self, name, dataset="", slots=2):
        card = create_site(self.folder / name, name, f"{name}.example.org:7000", {"patients": "/patients"}, slots)
        self[name] = MemorySite(self, name)
        self[name].set_policy(dataset, slots)
        return card

    def build_proposal(self, name="relapse", **changes):
        version = compute_digest(next(iter(self.values())).overview.federation.newest)
        return replace(build_proposal(name, **changes), version=version, deadline_s=self.now_s + 1000)

    def propose(self, name="relapse", **changes):
        """Let north propose a study, and return its digest."""
        assert self["north"].ask(self.build_proposal(name, **changes)) == ""
        return self["north"].overview.find_study(name).digest

    def step(self):
        """Let each site take one step, and wait until all have read what that has published."""
        self._wait_for_links()
        for site in self.values():
            site.presence.exchange(0)
            site.service.step(self.now_s)
        self._wait_for_links()

    def settle(self, after_s=0):
        """Take enough steps for a proposal, its checks and consents, its start, and the records that follow."""
        self.now_s += after_s
        for _ in range(8):
            self.step()

    def lose(self, name):
        """End a site, and let so much time pass that the others notice it. Return the site."""
        site = self.pop(name)
        site.stop()
        for _ in range(OFFLINE_S // HEARTBEAT_S + 1):
            self.now_s += HEARTBEAT_S
            self.step()
        return site

    def _wait_for_links(self):
        def has_caught_up(link, records):
            return link.is_idle and link.board is not None and link.position == records and not link.problem

        def have_read():
            if self.is_away:
                return all(site.link.problem for site in self.values())

            is_idle = all(site.link.is_idle for site in self.values())
            if not is_idle:  # a link sends between two reads
                self.broker.interrupt_reads()
            records = self.broker.open("board").ends()[0]
            return is_idle and all(has_caught_up(site.link, records) for site in self.values())

        wait_until(have_read)

    def set_away(self, is_away):
        self.is_away = is_away
        self.broker.set_away(is_away)

    def read_board(self):
        """Return all bytes that the sites have published."""
        return b"".join(entry.value for entry in self.broker.open("board").read(0))

    def replace_board(self, records):
        """Do what Kafka's operator can: show the sites another topic."""
        for site in self.values():
            site.stop()
        self.broker.delete("board")
        for record in records:
            self.broker.open("board").append(b"", record)
        for site in self.values():
            site.start()
        self.settle()

    @contextmanager
    def stepping(self):
        """Context manager: let the sites work by themselves, for commands that wait for their answers."""
        stopping = threading.Event()

        def work():
            while not stopping.wait(0.02):
                self.now_s = int(time.time())
                self.step()

        thread = threading.Thread(target=work, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()


def memory_sites(folder, dataset="", slots=2):
    """Return a context manager with four new sites that run."""
    sites = MemorySites(folder)
    cards = [sites.add(name, dataset, slots) for name in NAMES]
    sites.federation = build_federation_file("oncology", "kafka:9092", cards)
    return running(sites)


@contextmanager
def running(sites):
    try:
        for site in sites.values():
            site.start()
        sites.step()
        yield sites
    finally:
        for site in sites.values():
            site.stop()
