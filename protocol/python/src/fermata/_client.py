"""The way to the clusters of an installation or a lab."""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from ._cluster import Cluster
from ._program import Program


class Client:
    """Runs fermata, which finds its coordinator as it does in a shell. Threads may share a client.

    flags are global flags, such as "--lab=/tmp/lab". The default of program is $FERMATA_PROGRAM, or else "fermata".
    """

    def __init__(self, *flags: str, program: str | os.PathLike[str] | None = None) -> None:
        self._program = Program(os.fspath(program or os.environ.get("FERMATA_PROGRAM") or "fermata"), flags)

    def call(self, *args: str) -> dict[str, object]:
        """Runs any command that prints one document with "-o json", and returns that."""
        return self._program.call(*args).fields

    def cluster(self, name: str) -> Cluster:
        """Returns the cluster of this name, without asking whether it exists."""
        return Cluster(self._program, name)

    def up(self, file: str | os.PathLike[str], *flags: str) -> AbstractContextManager[Cluster]:
        """Brings up a specification or a Compose file under a new name, with further flags of "fermata up".

        The cluster and its checkpoints are deleted at the end of the with block, or when Python is killed.
        """
        return self._temporary(["up", f"--file={os.path.abspath(file)}", *flags])

    def branch(self, checkpoint: str, *flags: str) -> AbstractContextManager[Cluster]:
        """Is like up, but starts a copy of a checkpoint, such as "sim@7". The original stays as it is."""
        return self._temporary(["branch", checkpoint, *flags, "--as"])

    @contextmanager
    def _temporary(self, before_name: list[str]) -> Iterator[Cluster]:
        name = f"py-{secrets.token_hex(6)}"  # test suites seed the module random
        with self._program.undone([*before_name, name], ["down", name, "--delete-checkpoints"]):
            yield self.cluster(name)
