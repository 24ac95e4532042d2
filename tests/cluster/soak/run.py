"""Runs the episodes, while the visitor, the administrator and the observers run in threads."""

import os
import threading
import time
import traceback
from collections.abc import Callable
from functools import partial

from . import provision, schedule
from .administrator import Administrator
from .applications import REPLICATED
from .availability import RECOVERY_TIMEOUT, STATUS_LAG, reports_health
from .database import Table
from .faults import Injector
from .history import FORMAT, Recorder
from .lab import Lab
from .observers import Observers
from .processes import require, retry
from .sites import Site
from .visitor import Repository, Visitor

# A push is costly: its hook starts another Gitea process.
WRITE_INTERVALS = {"git": 15, "database": 5, REPLICATED: 2}
SITE_WRITE_INTERVAL = 10
# After this many writes to each store, the site counts as up.
STABLE_WRITES = 3
# Long enough for the checker to judge a status that stays bad.
STATUS_TIMEOUT = RECOVERY_TIMEOUT + STATUS_LAG + 45


class Run:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.repository = lab, Repository(lab)
        sites = [Site(lab, namespace) for namespace in lab.settings.sites]
        # Git never syncs the HEAD and config of a new repository, so an early power cut would leave them empty.
        os.sync()
        provision.back_up(lab)
        self.recorder = Recorder(lab.settings.output / "history.jsonl")
        self.visitors = [
            Visitor("git", self.repository.commit, self.repository.commits, self.recorder),
            Visitor("database", self.repository.comment, self.repository.comments, self.recorder),
            *(Visitor(site.namespace, site.add, site.numbers, self.recorder) for site in sites),
        ]
        if lab.settings.cloudnative_pg:
            table = Table(lab)
            self.visitors.append(Visitor(REPLICATED, table.insert, table.rows, self.recorder))
        self.observers, self.administrator = Observers(lab, self.recorder), Administrator(lab, self.recorder)
        self.injector = Injector(lab, self.recorder, self.observers, self.administrator, self._is_site_up)
        self.is_finished = threading.Event()

    def execute(self) -> None:
        settings = self.lab.settings
        self.recorder.record(
            "start",
            format=FORMAT,
            seed=settings.seed,
            masters=settings.masters,
            failover=settings.failover,
            disks=settings.disks,
            flux=bool(settings.flux),
            stores=[visitor.store for visitor in self.visitors],
        )
        self.administrator.listen()
        threads = [
            self._repeat(visitor.visit, WRITE_INTERVALS.get(visitor.store, SITE_WRITE_INTERVAL)) for visitor in self.visitors
        ]
        threads.append(self._repeat(self.observers.sample_writers, 1))
        threads.append(self._repeat(self.observers.sample_status, 10))
        threads.append(self._repeat(self.observers.sample_resources, 20))
        threads.append(self._repeat(self.administrator.handle_alerts, 1))
        self._spawn(self._run_episodes).join()
        self.is_finished.set()
        for thread in threads:
            thread.join()
        for visitor in self.visitors:
            any(visitor.read() for _ in range(3))
        self.recorder.record("end")

    def _run_episodes(self) -> None:
        settings = self.lab.settings
        deadline = time.monotonic() + settings.seconds
        retry(self._require_writes)
        if not settings.released:
            provision.enable_notifications(self.lab)
        for episode in settings.episodes or schedule.episodes(settings.seed, with_upgrade=bool(settings.released)):
            self.recorder.record("episode", faults="+".join(map(str, episode)))
            for thread in [self._spawn(partial(self.injector.inject, fault)) for fault in episode]:
                thread.join()
            if "error" in self.recorder.latest:
                return
            # The earlier release has no notifications.
            if any(fault.kind == "upgrade" for fault in episode):
                provision.enable_notifications(self.lab)
            self._settle()
            if time.monotonic() > deadline or (settings.output / "stop").exists():
                return

    def _settle(self) -> None:
        """Waits for the recovery, for longer than the checker allows."""
        deadline = time.monotonic() + STATUS_TIMEOUT
        for visitor in self.visitors:
            visitor.consecutive_writes = 0

        def check() -> None:
            self._require_writes()
            require(not self.administrator.pending, "the administrator is busy")
            status = self.recorder.latest.get("status")
            if status and time.monotonic() < deadline:
                require(reports_health(status), f"cluster status reports {sorted(status['problems'])}")
            self.repository.verify()

        retry(check, interval=5)
        self.recorder.record("settled")

    def _failing_stores(self) -> list[str]:
        return [visitor.store for visitor in self.visitors if visitor.consecutive_writes < STABLE_WRITES]

    def _require_writes(self) -> None:
        stores = self._failing_stores()
        require(not stores, f"not up yet: {' '.join(stores)}")

    def _is_site_up(self) -> bool:
        return not self._failing_stores()

    def _spawn(self, work: Callable[[], None]) -> threading.Thread:
        def record_errors() -> None:
            try:
                work()
            except Exception as error:
                traceback.print_exc()
                self.recorder.record("error", text=f"{type(error).__name__}: {error}")

        thread = threading.Thread(target=record_errors, daemon=True)
        thread.start()
        return thread

    def _repeat(self, work: Callable[[], None], interval: float) -> threading.Thread:
        def loop() -> None:
            while not self.is_finished.wait(interval):
                work()

        return self._spawn(loop)
