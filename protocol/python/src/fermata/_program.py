"""Runs the program fermata.

Each process gets its own session. So Ctrl-C reaches it only once, through us, and does not reach a clean-up.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from tempfile import TemporaryFile
from typing import IO

from ._documents import Document
from ._errors import Error

# How long an interrupted command may take to undo its work.
_GRACE_SECONDS = 30

# These scripts wait for a line, or for the end of their input, which also comes if Python is killed.
# The first then ends its command.
_UNTIL_LINE = 'exec 3<&0; { read -r _ <&3; kill 0; } >/dev/null & exec "$@" 3<&-'
# The second then runs it, and again while an interrupted operation keeps the cluster busy (status 6). It gives a
# coordinator that does not answer (7, 13) fewer tries.
_AFTER_LINE = """
read -r _
tries=0
until "$@" </dev/null; do
    status=$?
    case $status in 6) most=600 ;; 7 | 13) most=10 ;; *) most=0 ;; esac
    [ $((tries += 1)) -lt $most ] || exit $status
    sleep 0.5
done
"""


@dataclass(frozen=True)
class Outcome:
    """What a process has left."""

    status: int
    stdout: str
    stderr: str

    def error(self) -> Error:
        """Returns the error on the last line, or else one without a kind."""
        try:
            d = Document(Document.parse(self.stderr.rstrip().rpartition("\n")[2]).fields.get("error"))
            return Error(d.get("message", str), self.status, d.get("class", str), d.get("hint", str, ""), self.stderr)
        except ValueError:
            return Error(f"fermata: exit status {self.status}\n{self.stderr}".rstrip(), self.status, stderr=self.stderr)

    def text(self) -> str:
        """Returns the output of a success, or raises the error."""
        if self.status != 0:
            raise self.error()
        return self.stdout


def _content(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode(errors="replace")


class Program:
    """The program, with the flags that all its commands get."""

    def __init__(self, name: str, flags: Sequence[str]) -> None:
        path = shutil.which(name)
        if path is None:
            hint = "install Fermata, or name its program in FERMATA_PROGRAM"
            raise Error(f"program {name}: not found; {hint}", 127, hint=hint)
        self._line = [os.path.abspath(path), *flags]

    def run(self, *args: str, stdin: IO[bytes] | None = None) -> Outcome:
        """Runs a command. An exception, such as KeyboardInterrupt, interrupts it and waits for its end."""
        with TemporaryFile() as out, TemporaryFile() as err:
            process = subprocess.Popen(
                [*self._line, *args], stdin=stdin or subprocess.DEVNULL, stdout=out, stderr=err, start_new_session=True,
            )
            try:
                return Outcome(process.wait(), _content(out), _content(err))
            finally:
                _end(process)

    def call(self, *args: str, stdin: IO[bytes] | None = None) -> Document:
        """Runs a command with "-o json", and returns its document."""
        ours = args.index("--") if "--" in args else len(args)
        return Document.parse(self.run(*args[:ours], "-o", "json", *args[ours:], stdin=stdin).text())

    @contextmanager
    def meanwhile(self, *args: str) -> Iterator[Document]:
        """Runs a command during the block, which begins when the command has printed its document."""
        with TemporaryFile() as err, self._script(_UNTIL_LINE, args, subprocess.PIPE, err) as process:
            assert process.stdout is not None
            try:
                text = b""
                for line in process.stdout:
                    text += line
                    if line == b"}\n":  # inner braces are indented
                        yield Document.parse(text.decode())
                        if process.poll() is None:
                            return
                raise Outcome(process.wait(), "", _content(err)).error()
            finally:
                _end(process)

    @contextmanager
    def undone(self, do: Sequence[str], undo: Sequence[str]) -> Iterator[None]:
        """Runs one command before the block and one after it, even if the first fails or Python is killed."""
        with TemporaryFile() as err, self._script(_AFTER_LINE, undo, subprocess.DEVNULL, err) as process:
            assert process.stdin is not None
            harmless = {"not-found"}
            try:
                try:
                    # The command holds the pipe, too. If it outlives Python, the undoing still comes after it.
                    self.call(*do, stdin=process.stdin)
                except Error:
                    harmless |= {"unavailable", "denied", "invalid"}  # no coordinator: the first error says more
                    raise
                yield
            finally:
                process.communicate(b"\n")  # closing is not enough if a fork of this process has the pipe
                error = Outcome(process.returncode, "", _content(err)).error()
                if error.exit_status != 0 and error.kind not in harmless:
                    raise error

    def _script(self, script: str, args: Sequence[str], out: int, err: IO[bytes]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            ["/bin/sh", "-c", script, "sh", *self._line, *args, "-o", "json"],
            stdin=subprocess.PIPE, stdout=out, stderr=err, start_new_session=True,
        )


def _end(process: subprocess.Popen[bytes]) -> None:
    """Does nothing to a process that has ended."""
    try:
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.wait(_GRACE_SECONDS)
    finally:
        process.kill()
        process.wait()
