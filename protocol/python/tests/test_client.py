"""Tests of the client. experiments/clients runs them in a lab, with the cluster of docs/clients.md."""

import pickle
import socket
from pathlib import Path

import pytest

from fermata import Client, Cluster, CommandError, Error


def test_error_has_status_kind_and_hint(fermata_client: Client, fermata_cluster: Cluster) -> None:
    with pytest.raises(Error, match="not found") as raised:
        fermata_client.cluster(fermata_cluster.name + "x").guests()
    for error in raised.value, pickle.loads(pickle.dumps(raised.value)):
        assert (error.exit_status, error.kind, error.hint) == (3, "not-found", f"did you mean {fermata_cluster.name}?")


def test_missing_program(tmp_path: Path) -> None:
    with pytest.raises(Error, match="FERMATA_PROGRAM"):
        Client(program=tmp_path / "fermata")


def test_flags_choose_the_lab(tmp_path: Path) -> None:
    with pytest.raises(Error, match=tmp_path.name):
        Client(f"--lab={tmp_path}").call("node", "list")


def test_clean_up_does_not_hide_the_cause(tmp_path: Path) -> None:
    with pytest.raises(Error, match="missing.yaml"), Client(f"--lab={tmp_path}").up(tmp_path / "missing.yaml"):
        pass


def test_call_leaves_a_command_alone(fermata_client: Client, fermata_cluster: Cluster) -> None:
    assert "'stdout': 'a\\n'" in str(fermata_client.call("exec", f"{fermata_cluster.name}/web", "--", "echo", "a"))


def test_exec_passes_words_and_input(fermata_cluster: Cluster) -> None:
    assert fermata_cluster.exec("web", ["echo", "$HOME  'é'", "-o", "yaml"]).stdout == "$HOME  'é' -o yaml\n"
    assert fermata_cluster.exec("web", ["true; true"], check=False).exit_status == 127
    assert fermata_cluster.exec("web", "cat", stdin="é\r\n").stdout == "é\r\n"
    assert fermata_cluster.exec("web", "id -u", user="nobody").stdout == "65534\n"
    assert fermata_cluster.exec("web", "head -c 1048577 /dev/zero").truncated


def test_exec_tells_whose_status_it_is(fermata_cluster: Cluster) -> None:
    with pytest.raises(CommandError, match="exit status 3\nwhy"):
        fermata_cluster.exec("web", "echo why >&2; exit 3")
    with pytest.raises(Error) as raised:
        fermata_cluster.exec("nowhere", "true", check=False)
    assert raised.value.exit_status == 3
    with pytest.raises(Error) as raised:
        fermata_cluster.exec("web", "sleep 600", timeout=0.1, check=False)
    assert raised.value.kind == "deadline"


def test_arguments_that_would_mean_more_are_refused(fermata_cluster: Cluster) -> None:
    for guests in "", "web,visitor":
        with pytest.raises(ValueError):
            fermata_cluster.exec(guests, "true")
    with pytest.raises(ValueError):
        fermata_cluster.exec("web", "true", timeout=0)
    with pytest.raises(ValueError):
        fermata_cluster.inject("drop", 1, guests=[])


def test_console(fermata_cluster: Cluster) -> None:
    fermata_cluster.exec("web", "echo greeting >/dev/console; stty -F /dev/console onlcr")  # stty waits for the output
    assert "greeting" in fermata_cluster.console("web")
    with pytest.raises(Error, match="nowhere") as raised:
        fermata_cluster.console("nowhere")
    assert raised.value.exit_status == 3


def test_fault_ends_with_its_block_and_leaves_others(fermata_cluster: Cluster) -> None:
    fermata_cluster.inject("pause", 600, guests="visitor")
    with pytest.raises(KeyError), fermata_cluster.fault("pause", guests="web") as fault:
        assert fermata_cluster.guests()["web"].state == "paused"
        raise KeyError
    assert not fault.active
    assert {g.name: g.state for g in fermata_cluster.guests().values()} == {"web": "running", "visitor": "paused"}
    fermata_cluster.wait("web")
    with pytest.raises(Error, match="visitor"):
        fermata_cluster.wait(timeout=0.5)


def test_fault_takes_flags(fermata_cluster: Cluster) -> None:
    with fermata_cluster.fault("drop", guests=["visitor"], to="web", one_way=True, port=80, count=1) as fault:
        assert (fault.active, fault.hits) == (True, 0)
        fermata_cluster.exec("visitor", "wget -O- http://web/")
    assert fault.hits == 1
    assert not fermata_cluster.inject("drop", 0.01, guests=["web", "visitor"], probability=0.5, wait=True).active
    with pytest.raises(Error, match="colour") as raised:
        fermata_cluster.inject("drop", 1, colour="red")
    assert raised.value.kind == "invalid"


def test_fault_that_has_failed_is_an_error(fermata_cluster: Cluster) -> None:
    with pytest.raises(Error, match="has failed"), fermata_cluster.fault("freeze", guests="web"):
        fermata_cluster.checkpoint()  # lets the guest run


def test_rollback_may_end_a_fault(fermata_cluster: Cluster) -> None:
    with fermata_cluster.fault("pause", guests="web"):
        fermata_cluster.rollback()
        assert fermata_cluster.guests()["web"].state == "running"


def test_forward_lasts_for_its_block(fermata_cluster: Cluster) -> None:
    with fermata_cluster.forward("web", 80) as address:
        fermata_cluster.rollback()
        with socket.create_connection(address) as connection, connection.makefile("rb") as answer:
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            assert b"200 OK" in answer.readline()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(address)
    with pytest.raises(Error, match="nowhere"), fermata_cluster.forward("nowhere", 80):
        pass


@pytest.mark.parametrize("turn", [1, 2])
def test_fixture_undoes_all_that_a_test_did(fermata_client: Client, fermata_cluster: Cluster, turn: int) -> None:
    assert fermata_cluster.exec("web", f"echo {turn} >>/turns; cat /turns").stdout == f"{turn}\n"
    fermata_cluster.checkpoint()
    fermata_client.call("cluster", "stop", fermata_cluster.name)
