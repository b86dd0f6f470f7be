"""What a test does with one cluster."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from tempfile import TemporaryFile

from ._documents import Document, Execution, Fault, Guest, execution_of, fault_of, guest_of
from ._errors import CommandError, Error
from ._program import Program


def _duration(flag: str, seconds: float | None) -> list[str]:
    if seconds is None:
        return []
    if seconds <= 0:
        raise ValueError(f"{seconds} seconds: want a positive time")
    return [f"{flag}={max(round(seconds * 1000), 1)}ms"]


def _flag(key: str, value: float | Sequence[str]) -> str:
    text = str(value).lower() if isinstance(value, (int, float)) else value
    if not text:  # no guests would mean all guests
        raise ValueError(f"{key} is empty")
    return f"--{key.replace('_', '-')}={text if isinstance(text, str) else ','.join(text)}"


class Cluster:
    """A cluster, which a Client returns. Times are in seconds, and all methods may raise Error."""

    def __init__(self, program: Program, name: str) -> None:
        self._program = program
        self.name = name

    def __repr__(self) -> str:
        return f"<Cluster {self.name}>"

    def guests(self) -> dict[str, Guest]:
        """Returns the guests by name."""
        shown = self._program.call("cluster", "show", self.name)
        return {guest.name: guest for guest in map(guest_of, shown.children("guests"))}

    def wait(self, *guests: str, timeout: float | None = None) -> None:
        """Waits until some guests accept logins, or all. The default is to give up after five minutes."""
        selection = f"{self.name}/{','.join(guests)}" if guests else self.name
        self._program.call("cluster", "wait", selection, *_duration("--timeout", timeout))

    def console(self, guest: str) -> str:
        """Returns the output of a guest's console since its start or the last rollback.

        Raises an error if the guest's node has had no room for all of it.
        """
        return self._program.run("cluster", "console", self.name, guest).text()

    def checkpoint(self, label: str = "") -> str:
        """Takes a checkpoint, and returns its ID."""
        return self._program.call("checkpoint", self.name, *([f"--label={label}"] if label else [])).get("id", str)

    def rollback(self, checkpoint: str = "latest") -> None:
        """Returns to a checkpoint, which ends the faults injected since then, and resets forwarded connections."""
        self._program.call("rollback", self.name, f"--from={checkpoint}")

    def exec(
        self, guest: str, command: str | Sequence[str], *,
        stdin: str | bytes = b"", user: str = "", timeout: float | None = None, check: bool = True,
    ) -> Execution:
        """Runs a line for the shell, or a list of words, in one guest.

        With check, a status other than 0 raises CommandError.
        """
        target = f"{user}@{self._one(guest)}" if user else self._one(guest)
        line = command if isinstance(command, str) else shlex.join(command)
        with TemporaryFile() as file:
            file.write(stdin.encode() if isinstance(stdin, str) else stdin)
            file.seek(0)
            outcome = self._program.run(
                "exec", target, "-o", "json", "--stdin", *_duration("--timeout", timeout), "--", line, stdin=file,
            )
        # The exit status may come from fermata or from the command.
        reports = Document.parse(outcome.stdout).children("guests") if outcome.stdout else []
        if not reports or reports[0].get("error", str) != "":
            raise outcome.error()
        execution = execution_of(reports[0])
        if check and execution.exit_status != 0:
            raise CommandError(execution)
        return execution

    @contextmanager
    def forward(self, guest: str, port: int) -> Iterator[tuple[str, int]]:
        """Leads a free TCP port on this machine's loopback to a guest, and yields its host and number."""
        with self._program.meanwhile("forward", self._one(guest), f"0:{port}") as opened:
            host, _, number = opened.children("ports")[0].get("local", str).rpartition(":")
            yield host, int(number)

    def inject(self, kind: str, seconds: float | None = None, **flags: float | Sequence[str]) -> Fault:
        """Injects a fault that ends by itself, or has no duration.

        seconds is --for. flags are the others of "fermata inject": guests=["a", "b"], delay="50ms", one_way=True.
        """
        words = [_flag(key, value) for key, value in flags.items()]
        return fault_of(self._program.call("inject", self.name, kind, *_duration("--for", seconds), *words))

    @contextmanager
    def fault(self, kind: str, seconds: float = 3600, **flags: float | Sequence[str]) -> Iterator[Fault]:
        """Is like inject, but the fault ends with the block at the latest, and then has its final hits.

        The end raises Error if the fault has failed half way. A rollback in the block loses the count of hits.
        """
        fault = self.inject(kind, seconds, **flags)
        try:
            yield fault
        finally:
            try:
                ended = fault_of(self._program.call("inject", "clear", self.name, fault.id).children("faults")[0])
                fault.hits, fault.failures = ended.hits, ended.failures
            except Error as error:
                if error.kind != "not-found":  # as after a rollback
                    raise
            fault.active = False
        if fault.failures:  # the same error as that of "inject --wait"
            raise Error(f"fault {fault.id} has failed: {'; '.join(fault.failures)}", 11, "aborted")

    def _one(self, guest: str) -> str:
        if not guest.replace("-", "").replace("_", "").isalnum():
            raise ValueError(f"guest {guest!r}: want the name of one guest")
        return f"{self.name}/{guest}"
