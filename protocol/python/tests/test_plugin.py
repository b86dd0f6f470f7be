"""Tests that run pytest as a user does. experiments/clients runs them in a lab."""

import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from fermata import Client, Cluster

# It starts at once, and never accepts a login.
IDLE = "name: idle\nguests: [{name: a, memory: 16MiB, accel: tcg, disks: [{name: d, path: disk, format: raw}]}]\n"
# "fermata up" waits for its login.
NEVER_READY = IDLE.replace("tcg,", "tcg, cloud_init: {}, nics: [{network: n}],")
NEVER_READY += "networks: [{name: n, gateway: true}]"

SUITE = """
import os, pathlib, time

def test_notes_its_cluster(fermata_cluster):
    assert fermata_cluster.guests()["a"].state == "running"
    pathlib.Path(fermata_cluster.name).touch()
    while os.path.exists("hang"):
        time.sleep(0.05)
"""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("disk").write_bytes(b"\xf4\xeb\xfd".ljust(510, b"\0") + b"\x55\xaa" + bytes(2**20 - 512))  # hlt, for ever
    Path("idle.yaml").write_text(IDLE)
    Path("pytest.ini").write_text("[pytest]\nfermata_file = idle.yaml\n")
    Path("test_it.py").write_text(SUITE)


@contextmanager
def started(*args: str, cwd: str = ".") -> Iterator["subprocess.Popen[str]"]:
    signal.signal(signal.SIGINT, signal.default_int_handler)  # if we ignore it, as in a background job, so do children
    line = [sys.executable, "-m", "pytest", *args]
    with subprocess.Popen(line, cwd=cwd, stdout=subprocess.PIPE, text=True, start_new_session=True) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


def run(*args: str, status: int = 0, cwd: str = ".") -> str:
    with started(*args, cwd=cwd) as process:
        said = process.communicate()[0]
    assert process.returncode == status, said
    return said


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def noted() -> set[str]:
    return {path.name for path in Path().rglob("py-*")}


def stored() -> set[str]:
    """Returns the temporary clusters that exist or have checkpoints."""
    listed = [Client().call(what, "list") for what in ("cluster", "checkpoints")]
    return set(re.findall("py-[0-9a-f]{12}", str(listed)))


def test_other_suites_are_left_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FERMATA_PROGRAM", "missing")
    Path("test_it.py").write_text("def test_plain(request): assert request.fixturenames == ['request']")
    assert "1 passed in" in run("-Werror")


@pytest.mark.parametrize("option, message", [
    ("--override-ini=fermata_file=", "give either"),
    ("--override-ini=fermata_checkpoint=a@1", "give either"),
    ("--fermata-file=missing.yaml", "missing.yaml"),
    ("--fermata-flags=--colour red", "unknown flag"),
])
def test_mistake_is_an_error(option: str, message: str) -> None:
    assert message in run(option, status=1)


def test_each_worker_has_its_own_cluster() -> None:
    Path("below").mkdir()
    assert "2 passed" in run("-n2", "--dist=each", "..", cwd="below")
    assert len(noted()) == 2 and not noted() & stored()


@pytest.mark.parametrize("workers", [0, 1])
def test_compose_file(pytestconfig: pytest.Config, workers: int) -> None:
    """The service is healthy at the checkpoint. Its port is published, but a worker leaves that number to others."""
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        if not workers:
            other.close()
        Path("compose.yaml").write_text(f"""
services:
  web:
    image: oci:{pytestconfig.rootpath}/busybox
    command: sh -c 'sleep 5; echo open >/tmp/index.html; httpd -f -h /tmp'
    healthcheck: {{test: wget -O- 127.0.0.1, interval: 1s, retries: 600}}
    ports: ["127.0.0.1:{port}:80"]
""")
        Path("test_it.py").write_text(f"""
import pytest, urllib.request
@pytest.mark.parametrize("turn", [1, 2])
def test_page(fermata_cluster, turn):
    with fermata_cluster.forward("web", 80) as (_, forwarded):
        assert b"open" in urllib.request.urlopen("http://127.0.0.1:%d" % {"forwarded" if workers else port}).read()
    fermata_cluster.exec("web", "rm /tmp/index.html")
""")
        said = run(f"-n{workers}", "--fermata-file=compose.yaml")
    assert "2 passed" in said and ("other numbers" in said) == bool(workers)


def test_checkpoint_is_copied(fermata_cluster: Cluster) -> None:
    fermata_cluster.exec("web", "echo saved >/mark")
    checkpoint = fermata_cluster.checkpoint()
    fermata_cluster.exec("web", "echo later >/mark")
    test = "def test_{}(fermata_cluster): fermata_cluster.exec('web', 'grep saved /mark && rm /mark')\n"
    Path("test_it.py").write_text(test.format(1) + test.format(2))
    assert "2 passed" in run(f"--fermata-checkpoint={checkpoint}")
    assert stored() == {fermata_cluster.name}
    assert fermata_cluster.exec("web", "cat /mark").stdout == "later\n"
    fermata_cluster.rollback(checkpoint)


@pytest.mark.parametrize("sign, workers", [(signal.SIGINT, 0), (signal.SIGINT, 1), (signal.SIGKILL, 0)])
def test_signal_in_a_test_leaves_nothing(sign: int, workers: int) -> None:
    Path("hang").touch()
    with started(f"-n{workers}") as process:
        until(noted)
        assert noted() <= stored()
        os.killpg(process.pid, sign)
        process.communicate()
    until(lambda: not noted() & stored())


def test_interrupt_of_the_boot_leaves_nothing() -> None:
    Path("idle.yaml").write_text(NEVER_READY)
    before = stored()
    with started() as process:
        until(lambda: stored() != before)
        os.killpg(process.pid, signal.SIGINT)
        assert "KeyboardInterrupt" in process.communicate()[0]
    assert stored() == before


def test_failed_boot_leaves_nothing() -> None:
    Path("idle.yaml").write_text(NEVER_READY)
    before = stored()
    assert "login" in run("--fermata-flags=--timeout=100ms", status=1)
    assert stored() == before


def test_forward_ends_with_python(fermata_cluster: Cluster) -> None:
    Path("test_it.py").write_text(f"""
import fermata, os, pathlib
def test_dies():
    with fermata.Client().cluster({fermata_cluster.name!r}).forward("web", 80) as (_, port):
        pathlib.Path("listener").write_text("0100007F:%04X 00000000:0000 0A" % port)
        assert open("listener").read() in open("/proc/net/tcp").read()
        os._exit(9)
""")
    run(status=9)
    until(lambda: Path("listener").read_text() not in Path("/proc/net/tcp").read_text())
