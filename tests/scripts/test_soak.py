"""Plants a violation of each rule in a valid history of `make soak`, and tests its other pure parts."""

import json
import sys
import tempfile
import unittest
from itertools import islice
from pathlib import Path
from xml.etree import ElementTree

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/cluster"))

from soak import alerts, checker, growth, history, safety, schedule, settings, timeline  # noqa: E402

END = 2400
# The backup is from second 60.
FAILOVER = "They start from their newest backup, of 1970-01-01T00:01:00Z (6 min ago). Later writes are MISSING there"
NOTIFICATION = "forge has failed over from venus to mars, which started from the backup of 1970-01-01T00:01:00Z; later writes"
RESTORE = "forge/data: backup 3f9a1c2e of 1970-01-01T00:01:00Z (1 min ago)\n  older: 0a1b2c3d of 1970-01-01T00:00:01Z"


class Scenario:
    """venus is offline from second 100 to 1000, and a failover ends at 450. A write's number is its time."""

    def __init__(self) -> None:
        self.fault = {"type": "fault", "time": 100, "id": 1, "kind": "offline", "home": "venus", "nodes": ["venus"]}
        self.command = {"type": "command", "start": 400, "time": 450, "command": "volume failover forge"}
        self.command |= {"repairs": "venus", "code": 0, "text": FAILOVER}
        self.writers = {1: ["venus"], 440: ["mars", "venus"], 1020: ["mars"]}
        self.down, self.unhealthy = set(range(100, 460)), set(range(130, 1030))
        # The writes that disappear at each time.
        self.losses = {460: range(60, 100)}
        self.problems, self.extra = {}, []
        self.settings = {"masters": 1, "failover": "manual"}
        self.stores = ["git", "database"]
        self.usage = lambda _time: {}

    def events(self) -> list[history.Event]:
        events = [{"type": "start", "time": 0, "format": history.FORMAT, "seed": 1, **self.settings}]
        events[0] |= {"flux": True, "stores": self.stores}
        events += [self.fault, self.command, {"type": "fault-end", "time": 1000, "id": 1}, {"type": "end", "time": END}]
        events += [{"type": "writers", "time": time, "homes": homes} for time, homes in self.writers.items()]
        stored = set()
        for time in range(20, END, 20):
            is_up = time not in self.down
            stored = stored.difference(self.losses.get(time, ())) | ({time} if is_up else set())
            for store in self.stores:
                request = {"store": store, "start": time, "time": time + 1, "ok": is_up}
                events += [{"type": "write", "number": time, **request}]
                events += [{"type": "read", "numbers": history.to_ranges(stored), **request}]
            code = 4 if time in self.unhealthy else 5 if self.problems else 0
            events.append({"type": "status", "time": time, "code": code, "problems": self.problems})
            usage = dict.fromkeys(growth.BOUNDS, 10) | self.usage(time)
            events.append({"type": "resources", "time": time, "node": "mars", "pid": 7, **usage})
        return sorted(events + self.extra, key=lambda event: event["time"])


class CheckerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.scenario = Scenario()

    def assert_violates(self, *rules: str) -> None:
        violations = checker.check(self.scenario.events())
        self.assertEqual({violation.rule for violation in violations}, set(rules), violations)

    def test_announced_loss_and_confirmed_failover_pass(self) -> None:
        self.assert_violates()
        self.assertIn("| lost as announced | 4 |", checker.report(self.scenario.events(), []))

    def test_write_before_the_announced_backup_is_lost(self) -> None:
        self.scenario.losses = {460: range(40, 100)}
        self.assert_violates("writes")

    def test_no_announcement_excuses_a_loss_in_the_replicated_database(self) -> None:
        self.scenario.stores.append(safety.REPLICATED)
        self.assert_violates("writes")
        self.scenario.losses = {}
        self.assert_violates()
        self.assertIn("| outages of CloudNativePG | 1, 341 s in total", checker.report(self.scenario.events(), []))

    def test_power_cut_excuses_only_the_last_pushes_in_its_home(self) -> None:
        self.scenario.command["text"] = ""
        self.scenario.stores = ["git", "database"]
        self.scenario.losses = {460: [60, 80]}
        for kind, home, expected in (
            ("power-cut", "venus", [("git", [80])]),
            ("power-cut", "pluto", []),
            ("offline", "venus", []),
        ):
            self.scenario.fault |= {"kind": kind, "home": home}
            losses = safety.losses(self.scenario.events())
            self.assertEqual([(loss.store, loss.numbers) for loss in losses if loss.is_announced], expected)

    def test_command_excuses_neither_earlier_nor_later_losses(self) -> None:
        for losses in ({80: [60]}, {2000: [80]}, {2000: [1980]}):
            self.scenario.losses = losses
            self.assert_violates("writes")

    def test_restore_announces_only_the_backup_that_it_uses(self) -> None:
        self.scenario.command |= {"command": "volume restore forge", "text": RESTORE}
        del self.scenario.writers[440]
        self.assert_violates()
        self.scenario.losses = {460: range(40, 100)}
        self.assert_violates("writes")

    def test_refused_command_excuses_nothing(self) -> None:
        self.scenario.command |= {"code": 1, "text": FAILOVER + "\nerror[E-VOLUME-REFUSED]"}
        self.assert_violates("writes", "writers")

    def test_notification_announces_a_loss_but_allows_no_second_writer(self) -> None:
        self.scenario.command = {"type": "notification", "time": 500, "text": NOTIFICATION}
        self.assert_violates("writers")

    def test_old_primary_keeps_running_after_it_reconnects(self) -> None:
        self.scenario.writers[1200] = self.scenario.writers.pop(1020)
        self.assert_violates("writers")

    def test_old_primary_starts_its_pods_after_a_power_cut(self) -> None:
        self.scenario.fault["kind"] = "power-cut"
        self.scenario.writers |= {100: [], 440: ["mars"], 1010: ["mars", "venus"]}
        self.assert_violates("writers")

    def test_site_has_five_minutes_after_a_repair(self) -> None:
        self.scenario.down.update(range(460, 750))
        self.assert_violates()
        self.scenario.down.add(760)
        self.assert_violates("recovery")

    def test_failover_repairs_a_read_only_disk(self) -> None:
        self.scenario.fault["kind"] = "read-only-disk"
        self.scenario.command["repairs"] = None
        self.scenario.writers = {1: ["venus"], 440: ["mars"]}
        self.assert_violates()
        self.scenario.down.update(range(460, 780))
        self.assert_violates("recovery")

    def test_site_has_five_minutes_after_a_fault(self) -> None:
        self.scenario.command["code"] = 1
        self.scenario.down = self.scenario.unhealthy = set(range(100, 1300))
        self.assert_violates()
        self.scenario.down.add(1300)
        self.assert_violates("recovery")

    def test_slow_command_excuses_only_ten_minutes(self) -> None:
        self.scenario.fault["kind"] = "restore"
        self.scenario.command |= {"command": "volume restore forge", "start": 100, "time": 1000, "repairs": None}
        self.scenario.writers, self.scenario.losses = {1: ["venus"]}, {}
        self.scenario.down = self.scenario.unhealthy = set(range(100, 1000))
        self.assert_violates()
        self.scenario.down.add(1000)
        self.assert_violates("recovery")

    def test_site_has_five_minutes_after_an_automatic_failover_is_due(self) -> None:
        self.scenario.settings = {"masters": 3, "failover": "automatic"}
        self.scenario.command = {"type": "notification", "time": 500, "text": NOTIFICATION}
        self.scenario.writers = {1: ["venus"], 200: [], 440: ["mars"]}
        self.scenario.down.update(range(460, 580))
        self.assert_violates()
        self.scenario.down.add(580)
        self.assert_violates("recovery")
        second = self.scenario.fault | {"id": 2, "time": 150, "home": "pluto", "nodes": ["pluto"]}
        self.scenario.extra = [second, {"type": "fault-end", "time": 200, "id": 2}]
        self.scenario.down.update(range(580, 680))
        self.assert_violates()
        self.scenario.down.add(680)
        self.assert_violates("recovery")

    def test_crash_loop_may_be_reported_for_twelve_minutes_after_a_fault(self) -> None:
        for code, until, rules in [
            ("W-WORKLOAD-CRASHING", 1720, []),
            ("W-WORKLOAD-CRASHING", 1920, ["status"]),
            ("W-WORKLOAD-UNAVAILABLE", 1720, ["status"]),
        ]:
            events = self.scenario.events()
            for status in history.select(events, "status"):
                if 1000 < status["time"] < until:
                    status |= {"code": 5, "problems": {code: ""}}
            self.assertEqual([violation.rule for violation in checker.check(events)], rules)

    def test_live_copy_may_be_reported_for_one_interval_after_a_full_disk(self) -> None:
        self.scenario.writers = {1: ["venus"], 440: ["mars"]}
        live = "the newest backup of db/data on mars is a live copy"
        for kind, code, causes, until, is_violation in [
            ("full-disk", "W-BACKUP-LIVE", live, 1900, False),
            ("full-disk", "W-BACKUP-LIVE", live, 2100, True),
            ("full-disk", "W-BACKUP-LIVE", f"pluto has no room\n{live}", 1900, True),
            ("full-disk", "W-BACKUP-STORE", live, 1900, True),
            ("offline", "W-BACKUP-LIVE", live, 1900, True),
        ]:
            self.scenario.fault["kind"] = kind
            events = self.scenario.events()
            for status in history.select(events, "status"):
                if 1000 < status["time"] < until:
                    status |= {"code": 5, "problems": {code: "", "W-VOLUME-DEGRADED": causes}}
            rules = [violation.rule for violation in checker.check(events)]
            self.assertEqual(rules, ["status"] if is_violation else [], (kind, code, causes, until))

    def test_outage_without_a_fault(self) -> None:
        self.scenario.down.update(range(2000, 2060))
        self.assert_violates("recovery")

    def test_status_misses_an_outage(self) -> None:
        self.scenario.unhealthy.clear()
        self.assert_violates("status")
        self.scenario.problems = {"W-VOLUME-DIVERGED": ""}
        self.assert_violates("status")

    def test_status_keeps_reporting_an_outage(self) -> None:
        self.scenario.problems = {"W-SITE-DOWN": ""}
        self.assert_violates("status")

    def test_each_resource_leaks_or_exceeds_its_limit(self) -> None:
        for metric, (tolerance, limit) in growth.BOUNDS.items():
            for rate, base in ((3 * tolerance / END, 0), (0, limit + 1)):
                self.scenario.usage = lambda time, metric=metric, rate=rate, base=base: {metric: base + rate * time}
                self.assert_violates("growth")

    def test_step_and_sawtooth_are_no_leaks(self) -> None:
        self.scenario.usage = lambda time: {"memory_kib": time + 20_000 * (time > 1000), "descriptors": time % 400}
        self.assert_violates()

    def test_incomplete_history_fails(self) -> None:
        for missing in ("read", "write", "writers", "status", "resources", "fault", "end"):
            events = [event for event in self.scenario.events() if event["type"] != missing]
            self.assertIn("completeness", [violation.rule for violation in checker.check(events)], missing)
        self.scenario.extra = [{"type": "error", "time": 2000, "text": "git fsck has failed"}]
        self.assert_violates("completeness")

    def test_timeline_of_a_killed_run(self) -> None:
        self.scenario.extra = [{"type": "notification", "time": 400, "text": "<a> & b"}]
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "history.jsonl")
            path.write_text("\n".join(map(json.dumps, self.scenario.events()))[:-5])
            events = history.load(path)
        texts = set(ElementTree.fromstring(timeline.draw(events, checker.check(events))).itertext())
        self.assertLessEqual({"offline", "<a> & b", "down for 341 s", "the history has no end event"}, texts)


class ScheduleTest(unittest.TestCase):
    def test_seed_determines_the_faults_and_every_kind_occurs(self) -> None:
        first, again, other = (list(islice(schedule.episodes(seed, with_upgrade=True), 11)) for seed in (1, 1, 2))
        self.assertEqual(first, again)
        self.assertNotEqual(first, other)
        self.assertEqual({fault.kind for episode in first for fault in episode}, set(schedule.KINDS) - {"planted-bug"})
        self.assertEqual(schedule.parse(",".join("+".join(map(str, episode)) for episode in first)), first)

    def test_invalid_variable_is_named(self) -> None:
        invalid = {"SEED": "x", "TIME": "10", "MASTERS": "2", "FAILOVER": "on", "FAULTS": "move:moon"}
        for name, value in (invalid | {"APPLICATIONS": "0", "DISKS": "tape"}).items():
            with self.assertRaisesRegex(ValueError, name):
                settings.Settings({"SEED": "1", "HEPTO_OUTPUT": "/output", name: value})


class AlertsTest(unittest.TestCase):
    def test_repairs_come_from_the_message_catalog(self) -> None:
        catalog = "".join(path.read_text("utf-8") for path in (ROOT / "crates/hepto-diagnostic/catalog").glob("*.toml"))
        for entry, node, repairs in [
            ("W-NOTIFY-OFFLINE.node", "venus", [None]),
            ("W-NOTIFY-OFFLINE.applications", "venus", ["volume failover blog", "volume failover forge"]),
            ("W-NOTIFY-OFFLINE.replicas", "venus", [None]),
            ("W-NOTIFY-OFFLINE.only_master", "venus", ["master takeover --identity operator.key"]),
            ("W-VOLUME-DIVERGED", None, ["volume discard {selector}"]),
            # A restore would roll back a replicated database.
            ("W-VOLUME-MISSING", None, ["volume failover {volume}"]),
            ("W-VOLUME-FAILOVER.backup_node", None, [None]),
            ("W-VOLUME-ORPHANED", None, [None]),
        ]:
            fix = catalog.split(f"[{entry}]")[1].split('\nfix = "')[1].split('"\n')[0]
            fix = fix.replace("{commands}", "`hepto-node volume failover blog`, `hepto-node volume failover forge`")
            message = f"venus is offline. Affected applications and sites: forge\nFix: {fix} [{entry.split('.')[0]}]"
            expected = [alerts.Alert(node, repair, False) for repair in repairs]
            self.assertEqual(alerts.parse(f"mars is online again\n\n{message}"), expected)
