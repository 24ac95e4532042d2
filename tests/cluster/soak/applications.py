"""The names of the applications and of their stores. An application is a namespace."""

import re

from .history import Event

GITEA = "forge"
CLOUDNATIVE_PG = "database"
# The store that no fault and no repair may roll back.
REPLICATED = "replicated"
# A small site has one store, which has its name.
STORE_OWNERS = {"git": GITEA, "database": GITEA, REPLICATED: CLOUDNATIVE_PG}
# "database" is also a noun, so it counts only before the name of an object.
NAME = re.compile(rf"\b(?:{GITEA}|site-\d+|{CLOUDNATIVE_PG}(?=/))\b")


def site_names(count: int) -> list[str]:
    return [f"site-{number:02}" for number in range(1, count + 1)]


def owner(store: str) -> str:
    return STORE_OWNERS.get(store, store)


def label(application: str) -> str:
    return {GITEA: "Gitea", CLOUDNATIVE_PG: "CloudNativePG"}.get(application, application)


def in_history(events: list[Event]) -> list[str]:
    return list(dict.fromkeys(map(owner, events[0]["stores"])))


def with_one_writer(events: list[Event]) -> list[str]:
    return [application for application in in_history(events) if application != CLOUDNATIVE_PG]


def named_in(text: str) -> set[str]:
    return set(NAME.findall(text))
