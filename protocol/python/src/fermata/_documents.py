"""The documents that fermata prints, as typed values. Unknown fields are ignored, because releases add some."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import TypeVar

T = TypeVar("T")


def _checked(value: object, kind: type[T]) -> T:
    if not isinstance(value, kind):
        raise ValueError(f"fermata has printed {value!r}, want a value of type {kind.__name__}")
    return value


class Document:
    """A JSON object. Its methods raise ValueError for a field of another type."""

    def __init__(self, value: object) -> None:
        self.fields: dict[str, object] = _checked(value, dict)

    @staticmethod
    def parse(text: str) -> Document:
        return Document(json.loads(text))

    def get(self, name: str, kind: type[T], default: T | None = None) -> T:
        return _checked(self.fields.get(name, default), kind)

    def items(self, name: str, kind: type[T]) -> list[T]:
        return [_checked(item, kind) for item in _checked(self.fields.get(name) or [], list)]

    def children(self, name: str) -> list[Document]:
        return [Document(item) for item in self.items(name, object)]


@dataclass(frozen=True)
class Guest:
    """A guest, as "fermata cluster show" has seen it."""

    name: str
    node: str
    state: str  # absent, running, paused, waiting, dead or unknown
    reason: str  # why it has ended or is paused


@dataclass(frozen=True)
class Execution:
    """What a command has done in a guest."""

    guest: str
    exit_status: int
    stdout: str
    stderr: str
    truncated: bool  # a stream had more than its first MiB


@dataclass
class Fault:
    """An injected fault, as it was when it was returned, or at the end of its with block."""

    id: str
    kind: str
    active: bool
    hits: int
    failures: list[str]  # why it has not done all that it should


def guest_of(d: Document) -> Guest:
    return Guest(d.get("name", str), d.get("node", str), d.get("state", str), d.get("reason", str))


def execution_of(d: Document) -> Execution:
    return Execution(
        d.get("guest", str), d.get("exit_status", int), d.get("stdout", str), d.get("stderr", str),
        d.get("truncated", bool),
    )


def fault_of(d: Document) -> Fault:
    return Fault(
        d.get("id", str), d.get("kind", str), d.get("state", str) == "active", d.get("hits", int),
        d.items("failures", str),
    )
