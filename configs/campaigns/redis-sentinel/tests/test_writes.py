import time
import uuid

from redis import Redis

PUBLISHED = {"primary": 6380, "replica": 6381}


def port_of_primary() -> int:
    sentinel = Redis(port=26379, socket_timeout=30, decode_responses=True)
    name, _ = sentinel.sentinel_get_master_addr_by_name("store")
    return PUBLISHED[name]


def test_acknowledged_writes_are_kept() -> None:
    key, acknowledged = str(uuid.uuid4()), 0
    writer = Redis(port=port_of_primary(), socket_timeout=30)
    end = time.monotonic() + 5
    while time.monotonic() < end:
        writer.sadd(key, acknowledged)
        acknowledged += 1
        time.sleep(0.05)

    found = Redis(port=port_of_primary(), socket_timeout=30).scard(key)
    assert found == acknowledged, f"{acknowledged} writes acknowledged, {found} found"
