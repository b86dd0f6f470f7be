"""Fixtures that give each test the same running cluster.

pytest loads this module into every suite. So all its names begin with fermata, and nothing happens until a test asks
for one of the fixtures.
"""

from __future__ import annotations

import shlex
import warnings
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

import pytest

from . import Client, Cluster, Error

_SETTINGS = {
    "file": "specification or Compose file that the fixture fermata_cluster brings up",
    "checkpoint": "checkpoint, such as sim@7, of which the fixture fermata_cluster starts a copy",
    "flags": 'further flags of "fermata up" or "fermata branch"',
}


def pytest_addoption(parser: pytest.Parser) -> None:
    """Adds each setting as an option and as a key of the configuration file."""
    for name, text in _SETTINGS.items():
        parser.getgroup("fermata").addoption(f"--fermata-{name}", metavar=name.upper(), help=text)
        parser.addini(f"fermata_{name}", text)


@contextmanager
def _renumbered(client: Client, temporary: AbstractContextManager[Cluster]) -> Iterator[Cluster]:
    """Warns if the cluster publishes ports. A test that names their numbers could pass against another server."""
    with temporary as cluster:
        if client.call("cluster", "ports", cluster.name, "--open")["ports"]:
            warnings.warn("fermata: published ports have other numbers than in the file; use fermata_cluster.forward")
        yield cluster


def _configured(config: pytest.Config, client: Client) -> AbstractContextManager[Cluster]:
    base = config.invocation_params.dir
    file: str | None = config.getoption("fermata_file")
    checkpoint: str | None = config.getoption("fermata_checkpoint")
    flags: str | None = config.getoption("fermata_flags")
    if not file and not checkpoint:
        file, checkpoint = config.getini("fermata_file"), config.getini("fermata_checkpoint")
        flags = config.getini("fermata_flags") if flags is None else flags
        base = config.inipath.parent if config.inipath else base
    if file and not checkpoint:
        if hasattr(config, "workerinput"):  # all workers of xdist would want the same numbers
            return _renumbered(client, client.up(base / file, "--ports=free", *shlex.split(flags or "")))
        return client.up(base / file, *shlex.split(flags or ""))
    if checkpoint and not file:
        return _renumbered(client, client.branch(checkpoint, *shlex.split(flags or "")))
    pytest.fail(
        "give either --fermata-file or --fermata-checkpoint, or set fermata_file or fermata_checkpoint in pytest.ini",
        pytrace=False,
    )


@pytest.fixture(scope="session")
def fermata_client() -> Client:
    """The client of the other fixtures. Override it to give flags."""
    return Client()


@pytest.fixture(scope="session")
def fermata_session(pytestconfig: pytest.Config, fermata_client: Client) -> Iterator[Cluster]:
    """The cluster of this session, or of this worker of xdist. Extend it to prepare the state in which tests begin."""
    with ExitStack() as stack:
        try:
            cluster = stack.enter_context(_configured(pytestconfig, fermata_client))
        except Error as error:  # pytest repeats it for each test, so leave out our frames
            raise pytest.fail.Exception(f"fermata: {error}", pytrace=False) from None
        yield cluster


@pytest.fixture(scope="session")
def fermata_start(fermata_session: Cluster) -> str:
    """The ID of the checkpoint at which each test begins. Ask for it before you change fermata_session."""
    return fermata_session.checkpoint(label="pytest")  # no policy deletes a checkpoint with a label


@pytest.fixture
def fermata_cluster(fermata_session: Cluster, fermata_start: str) -> Cluster:
    """The cluster, just rolled back."""
    fermata_session.rollback(fermata_start)
    return fermata_session
