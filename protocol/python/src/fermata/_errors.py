"""The exceptions of this package."""

from ._documents import Execution


class Error(Exception):
    """Fermata has refused or failed.

    kind is the class of the error, such as "not-found", or empty if fermata has named none. After "unknown-outcome",
    the request may have taken effect. hint says what to do next, and may be empty. The message includes it.
    """

    def __init__(self, message: str, exit_status: int, kind: str = "", hint: str = "", stderr: str = "") -> None:
        super().__init__(message, exit_status)  # pickle calls the class with these
        self.message = message
        self.exit_status = exit_status
        self.kind = kind
        self.hint = hint
        self.stderr = stderr

    def __str__(self) -> str:
        return self.message


class CommandError(Exception):
    """A command in a guest has ended with a status other than 0.

    It is no Error, so that a test that expects one of the two cannot pass by the other.
    """

    def __init__(self, execution: Execution) -> None:
        super().__init__(execution)
        self.execution = execution
        self.exit_status = execution.exit_status

    def __str__(self) -> str:
        said = self.execution.stderr or self.execution.stdout
        return f"command in guest {self.execution.guest}: exit status {self.exit_status}\n{said}".rstrip()
