"""Plants violations in one of several applications of `make soak`, and tests the administrator and the sites."""

import os
import re
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest.mock import Mock, patch

from test_soak import FAILOVER, Scenario

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/cluster"))

from soak import administrator, checker, history  # noqa: E402

CATALOG = "".join(path.read_text("utf-8") for path in (ROOT / "crates/hepto-diagnostic/catalog").glob("*.toml"))
BACKUP = "1970-01-01T00:01:00Z"
PLAN = f"""APPLICATION  STATE    TARGET  ESTIMATE  GIVES UP                                       CLAIMS
forge        planned  mars    30 s      writes after {BACKUP} (6 min ago)  data
site-01      planned  mars    30 s      writes after 1970-01-01T00:01:20Z (5 min ago)  data
"""


def catalog(entry: str, key: str, **values: object) -> str:
    template = CATALOG.split(f"[{entry}]")[1].split(f'\n{key} = "')[1].split('"\n')[0]
    return re.sub(r"\{(\w+)(:\w+)?\}", lambda match: str(values[match[1]]), template)


class RulesTest(unittest.TestCase):
    """Gitea and site-01 fail over from venus with one command. site-02 keeps running on pluto."""

    def setUp(self) -> None:
        self.gitea = Scenario()
        self.gitea.command |= {"command": "volume failover --all-from venus", "text": PLAN}
        self.lost = Scenario()
        self.lost.losses = {460: [80]}
        self.other = Scenario()
        self.other.losses = {}
        self.other.down = set()
        self.other.writers = {1: ["pluto"]}
        # What the status reports from second 1500 to 1780.
        self.late_problems: dict[str, str] = {}

    def assert_violates(self, *expected: str) -> None:
        """Takes each rule with the application that its violation names first."""
        events = self.gitea.events()
        for name, site in {"site-01": self.lost, "site-02": self.other}.items():
            site.stores = [name]
            events[0]["stores"] = [*events[0]["stores"], name]
            events += [event for event in site.events() if "store" in event]
            events += [event | {"application": name} for event in history.select(site.events(), "writers")]
        for status in history.select(events, "status"):
            if self.late_problems and 1500 <= status["time"] <= 1780:
                status |= {"code": 5, "problems": self.late_problems}
        violations = checker.check(sorted(events, key=lambda event: event["time"]))
        found = {f"{violation.rule} {re.findall('forge|git|database|site-..', violation.text)[0]}" for violation in violations}
        self.assertEqual(found, set(expected), violations)

    def fence(self) -> None:
        self.gitea.writers = self.lost.writers = {1: ["venus"], 200: [], 440: ["mars"]}

    def add_late_fault(self, kind: str, applications: list[str]) -> None:
        fault = self.gitea.fault | {"id": 2, "time": 1500, "kind": kind, "applications": applications}
        self.gitea.extra = [fault, {"type": "fault-end", "time": 1510, "id": 2}]

    def test_plan_announces_each_backup_only_for_its_application(self) -> None:
        self.assert_violates()
        self.lost.losses = {460: [60, 80]}
        self.other.losses = {460: [440]}
        self.assert_violates("writes site-01", "writes site-02")

    def test_blocked_application_is_not_excused_but_the_others_are(self) -> None:
        text = PLAN.replace("site-01      planned", "site-01      BLOCKED")
        self.gitea.command |= {"code": 1, "text": f"{text}BLOCKED: site-01: [E-VOLUME-REFUSED]\nnow on mars: forge\n"}
        self.assert_violates("writes site-01", "writers site-01")
        self.gitea.losses[2000] = [1980]
        self.assert_violates("writes site-01", "writers site-01", "writes git", "writes database")

    def test_command_for_one_application_excuses_no_other(self) -> None:
        self.gitea.command |= {"command": "volume failover forge", "text": FAILOVER}
        self.assert_violates("writes site-01", "writers site-01")

    def test_takeover_announces_only_the_applications_that_it_lists(self) -> None:
        self.fence()
        text = f"forge: restored from its backup of {BACKUP}; later writes are lost\n"
        self.gitea.command |= {"command": "master takeover --identity operator.key", "text": text}
        self.assert_violates("writes site-01")

    def test_notification_announces_only_the_applications_that_it_covers(self) -> None:
        self.fence()
        self.other.losses = {460: [440]}
        for variant, names, expected in [
            ("whole", "forge", ["writes site-01", "writes site-02"]),
            ("node", "forge, site-01", ["writes site-02"]),
            ("node", "forge, site-01 and 1 more", []),
            ("node", "forge, site-02 and 1 more", ["writes site-01"]),
        ]:
            values = {"from": "venus", "to": "mars", "count": 2, "time": BACKUP, "application": names, "applications": names}
            text = catalog(f"W-VOLUME-FAILED-OVER.{variant}", "message", **values)
            self.gitea.command = {"type": "notification", "time": 500, "text": text}
            self.assert_violates(*expected)

    def test_second_writer_of_a_site_that_did_not_fail_over(self) -> None:
        self.other.writers |= {440: ["mars", "pluto"], 450: ["pluto"]}
        self.assert_violates("writers site-02")

    def test_site_without_an_observed_writer(self) -> None:
        self.other.writers = {1: []}
        self.assert_violates("completeness site-02")

    def test_one_site_stays_down_after_the_failover(self) -> None:
        self.lost.down.update(range(460, 780))
        self.assert_violates("recovery site-01")

    def test_move_and_failback_excuse_only_their_applications(self) -> None:
        for site in (self.lost, self.other):
            site.down.update(range(1500, 1560))
        self.add_late_fault("move", ["forge", "site-01"])
        self.assert_violates("recovery site-02")
        failback = {"command": "volume failback venus", "start": 1500, "time": 1510, "repairs": None}
        self.gitea.extra = [self.gitea.command | failback | {"text": "site-02  planned  venus  30 s  nothing  data"}]
        self.assert_violates("recovery site-01")

    def test_problem_of_another_application_reports_no_outage(self) -> None:
        self.add_late_fault("kill-k3s", [])
        self.other.down.update(range(1500, 1780))
        for problems, expected in [
            ({"W-SITE-DOWN": "the site site-02.example.org is down"}, []),
            ({"W-INGRESS-DNS": "forge.dedyn.io is outdated"}, []),
            ({"W-SITE-DOWN": "the site site-01.example.org is down"}, ["status site-02"]),
        ]:
            self.late_problems = problems
            self.assert_violates(*expected)

    def test_move_of_another_application_excuses_no_false_alarm(self) -> None:
        self.late_problems = {"W-SITE-DOWN": "the site site-02.example.org is down"}
        self.add_late_fault("move", ["forge", "site-02"])
        self.assert_violates()
        self.add_late_fault("move", ["forge", "site-01"])
        self.assert_violates("status site-02")


class AdministratorTest(unittest.TestCase):
    def setUp(self) -> None:
        self.lab = Mock()
        self.lab.is_in_service.return_value = False
        self.administrator = administrator.Administrator(self.lab, Mock())

    def commands(self, message: str = "") -> list[str]:
        self.administrator.receive(message)
        with patch.object(administrator, "run_command", return_value=Mock(code=0)) as run_command:
            self.administrator.handle_alerts()
        return [call.args[2] for call in run_command.call_args_list]

    def test_lost_home_takes_one_command(self) -> None:
        fix = catalog("W-NOTIFY-OFFLINE.applications", "fix", commands="`hepto-node volume failover --all-from venus`")
        self.assertEqual(self.commands(f"venus is offline\nFix: {fix} [W-NOTIFY-OFFLINE]"), ["volume failover --all-from venus"])

    def destroy_after_brief_return(self) -> None:
        fix = catalog("W-NOTIFY-OFFLINE.applications", "fix", commands="`hepto-node volume failover --all-from venus`")
        self.lab.is_in_service.return_value = True
        self.assertEqual(self.commands(f"venus is offline\nFix: {fix} [W-NOTIFY-OFFLINE]"), [])
        self.lab.is_in_service.return_value = False
        self.administrator.destroyed.add("venus")

    def test_unresolved_outage_is_followed_up(self) -> None:
        self.destroy_after_brief_return()
        self.assertEqual(self.commands("Resolved: pluto is online again"), [])
        with patch.object(administrator, "FOLLOW_UP_INTERVAL", 0):
            self.assertEqual(self.commands(), ["volume failover --all-from venus"])
            self.assertEqual(self.commands(), [])

    def test_resolved_outage_needs_a_new_notification(self) -> None:
        self.destroy_after_brief_return()
        with patch.object(administrator, "FOLLOW_UP_INTERVAL", 0):
            self.assertEqual(self.commands("Resolved: pluto is online again\n\nResolved: venus is online again"), [])
        self.assertEqual(self.administrator.destroyed, {"venus"})

    def test_failback_and_discard_wait_for_their_node(self) -> None:
        fix = catalog("text.group_failback_first", "en", node="venus", fix=catalog("text.group_discard", "en", node="venus"))
        self.assertEqual(self.commands(f"venus has diverged data\nFix: {fix} [W-VOLUME-DIVERGED]"), [])
        self.lab.is_in_service.return_value = True
        self.assertEqual(self.commands(), ["volume failback venus", "volume discard --all-from venus"])
        self.assertEqual(self.commands(), [])

    def test_similar_problems_get_the_same_repair(self) -> None:
        fix = catalog("W-VOLUME-STUCK", "fix", application="forge")
        similar = catalog("text.group_similar", "en", names="site-01, site-02")
        commands = self.commands(f"forge is stuck\nFix: {fix} [W-VOLUME-STUCK]\n{similar}")
        self.assertEqual(commands, [f"volume cancel {name}" for name in ("forge", "site-01", "site-02")])


class SiteTest(unittest.TestCase):
    def test_record_is_confirmed_and_listed_only_after_a_sync(self) -> None:
        with tempfile.TemporaryDirectory() as data, tempfile.TemporaryDirectory() as failing:
            Path(failing, "sync").symlink_to("/bin/false")

            def request(method: str, query: str = "", path: str = os.defpath) -> str:
                variables = {"PATH": path, "DATA": data, "TITLE": "site-01", "REQUEST_METHOD": method, "QUERY_STRING": query}
                command = ["sh", ROOT / "tests/cluster/soak/site.sh"]
                return subprocess.run(command, env=variables, capture_output=True, text=True, check=False).stdout

            self.assertTrue(request("POST", "7-1").endswith("\nend\n"))
            for method in ("POST", "GET"):
                self.assertTrue(request(method, "7-2", f"{failing}:{os.defpath}").startswith("Status: 500"))
            self.assertEqual(request("GET"), "Content-Type: text/plain\n\nsite-01 7-1\nend\n")
