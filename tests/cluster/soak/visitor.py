"""The visitor writes numbers over HTTPS: commits go to Gitea's volume, and comments to its PostgreSQL's."""

import json
import time
from collections.abc import Callable

from .history import Recorder, to_ranges
from .lab import NAMESPACE, SITE, Lab
from .processes import StepError, retry

REQUEST_TIMEOUT = 20
READ_INTERVAL = 60
GIT = "git -c user.name=tester -c user.email=tester@example.org -c gc.auto=0"


class Repository:
    """A new repository on the site, with one issue."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.visitor, self.name, self.url = lab, lab.visitor, "", ""
        retry(self._create)
        # These hooks only protect branches, and each would start Gitea once more for every push.
        retry(lambda: self._remove_on_server("hooks/pre-receive", "hooks/update"))

    def _remove_on_server(self, *files: str) -> None:
        paths = " ".join(f"/data/git/gitea-repositories/tester/{self.name}.git/{file}" for file in files)
        self.lab.master().kubectl(f"-n {NAMESPACE} exec deployment/gitea -- rm -f {paths}")

    def _create(self) -> None:
        self.name = f"soak-{int(time.time())}"
        self.url = f"https://tester:test-password@{SITE}"
        # Gitea would hash a password for each request.
        token = json.loads(self._api("users/tester/tokens", {"name": self.name, "scopes": ["all"]}, timeout=120))["sha1"]
        self.url = f"https://tester:{token}@{SITE}"
        self._api("user/repos", {"name": self.name, "default_branch": "main"}, timeout=120)
        self._api(f"repos/tester/{self.name}/issues", {"title": "Numbers"}, timeout=120)
        self.visitor.run(f"git init -qb main {self.name}; git -C {self.name} remote add origin {self.url}/tester/{self.name}.git")
        self._in_clone(f"{GIT} commit -qm start --allow-empty; git push -q origin main", timeout=120)

    def _api(self, path: str, body: object = None, timeout: int = REQUEST_TIMEOUT) -> str:
        options = "-H 'Content-Type: application/json' --data @-" if body else ""
        return self.visitor.run(f"curl -qfsS4 --connect-timeout 10 {options} {self.url}/api/v1/{path}", json.dumps(body), timeout)

    def _in_clone(self, script: str, timeout: int = REQUEST_TIMEOUT) -> str:
        # A timeout kills Git, which then leaves its locks.
        return self.visitor.run(f"cd {self.name}; find .git -name '*.lock' -delete; {script}", timeout=timeout)

    def comment(self, number: int) -> None:
        self._api(f"repos/tester/{self.name}/issues/1/comments", {"body": str(number)})

    def comments(self) -> list[int]:
        return [int(comment["body"]) for comment in json.loads(self._api(f"repos/tester/{self.name}/issues/1/comments"))]

    def commit(self, number: int) -> None:
        try:
            self._push(number)
        except StepError as error:
            # Gitea kills Git when a client disconnects, and does not remove its locks.
            if ".lock': File exists" in str(error):
                self._remove_on_server("HEAD.lock", "refs/heads/main.lock")
            raise

    def _push(self, number: int) -> None:
        # Without the lease, a push would upload lost commits again, and hide their loss.
        self._in_clone(
            f"git reset -q --hard origin/main; head -c 4096 /dev/urandom >data; git add data; {GIT} commit -qm {number}\n"
            "git push -q --force-with-lease origin HEAD:main"
        )

    def commits(self) -> list[int]:
        subjects = self._in_clone(f"{GIT} fetch -q origin main; git log --format=%s origin/main")
        return [int(subject) for subject in subjects.splitlines() if subject.isdigit()]

    def verify(self) -> None:
        """Downloads and checks every object."""
        self.visitor.run(
            f"rm -rf copy; git clone -q --bare {self.url}/tester/{self.name}.git copy; git -C copy fsck", timeout=300
        )


class Visitor:
    """The only writer of one store."""

    def __init__(self, store: str, add: Callable[[int], None], list_all: Callable[[], list[int]], recorder: Recorder) -> None:
        self.store = store
        self.add = add
        self.list_all = list_all
        self.recorder = recorder
        self.number, self.next_read = 0, 0.0
        self.consecutive_writes = 0

    def visit(self) -> None:
        """After a failure, it reads before it writes again."""
        if (time.time() < self.next_read or self.read()) and self.write():
            self.consecutive_writes += 1
        else:
            self.next_read = self.consecutive_writes = 0

    def read(self) -> bool:
        start = time.time()
        try:
            numbers = to_ranges(self.list_all())
        except StepError as error:
            self.recorder.record("read", store=self.store, start=start, ok=False, error=cause(error))
            return False
        self.recorder.record("read", store=self.store, start=start, ok=True, numbers=numbers)
        self.next_read = time.time() + READ_INTERVAL
        return True

    def write(self) -> bool:
        start = time.time()
        self.number += 1
        try:
            self.add(self.number)
        except StepError as error:
            self.recorder.record("write", store=self.store, start=start, ok=False, number=self.number, error=cause(error))
            return False
        self.recorder.record("write", store=self.store, start=start, ok=True, number=self.number)
        return True


def cause(error: StepError) -> str:
    if ": exit code " not in str(error):
        return str(error)
    return str(error).partition(": exit code ")[2].partition(": ")[2][:400] or "timeout"
