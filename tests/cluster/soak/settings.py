"""The variables that select a run."""

import re
from collections.abc import Mapping
from pathlib import Path

from . import applications, schedule
from .availability import FAILOVER_DELAY


class Settings:
    def __init__(self, environment: Mapping[str, str]) -> None:
        def read(name: str, default: str, pattern: str, expected: str) -> str:
            value = environment.get(name) or default
            if not re.fullmatch(pattern, value):
                raise ValueError(f"{name}={value} is invalid; set it to {expected}")
            return value

        self.seed = int(read("SEED", "", r"\d+", "a number"))
        self.masters = int(read("MASTERS", "1", "1|3", "1 or 3"))
        time = read("TIME", "1h", r"[1-9]\d*[smh]", "a duration such as 30m or 2h")
        self.seconds = int(time[:-1]) * {"s": 1, "m": 60, "h": 3600}[time[-1]]
        self.failover = read(
            "FAILOVER", "manual" if self.masters == 1 else "automatic", "manual|automatic", "manual or automatic"
        )
        count = int(read("APPLICATIONS", "1", r"[1-9]\d?", "a number from 1 to 99"))
        self.sites = applications.site_names(count - 1)
        self.disks = read("DISKS", "plain", "plain|rotating", "plain or rotating")
        self.episodes = schedule.parse(environment.get("FAULTS", ""))
        self.released = environment.get("HEPTO_RELEASED")
        self.flux = environment.get("HEPTO_FLUX")
        self.cloudnative_pg = environment.get("HEPTO_CNPG")
        if self.cloudnative_pg and self.masters == 1:
            raise ValueError("replicated PostgreSQL needs three masters; set MASTERS=3, or unset HEPTO_CNPG")
        self.output = Path(read("HEPTO_OUTPUT", "", "/.+", "an absolute path"))

    def annotations(self, backup_interval: str) -> dict[str, str]:
        """Returns the policy of an application's namespace."""
        return {
            "hepto-node/backup-interval": backup_interval,
            "hepto-node/failover": self.failover,
            "hepto-node/failover-delay": f"{FAILOVER_DELAY}s",
        }
