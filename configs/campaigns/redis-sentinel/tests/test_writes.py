import tempfile
import time
import uuid
from pathlib import Path

from redis import Redis

PUBLISHED = {"primary": 6380, "replica": 6381}


def primary() -> Redis:
    sentinel = Redis(port=26379, socket_timeout=30, decode_responses=True)
    name, _ = sentinel.sentinel_get_master_addr_by_name("store")
    return Redis(port=PUBLISHED[name], socket_timeout=30, decode_responses=True)


def test_acknowledged_writes_are_kept() -> None:
    writer = primary()
    # The ledger has the writes of all runs against this store, so a later run finds what was lost meanwhile.
    writer.setnx("store", str(uuid.uuid4()))
    ledger = Path(tempfile.gettempdir(), f"ledger-{writer.get('store')}")
    with ledger.open("a") as notes:
        for _ in range(40):
            value = str(uuid.uuid4())
            writer.sadd("values", value)
            print(value, file=notes, flush=True)
            time.sleep(0.05)

    acknowledged = set(ledger.read_text().split())
    lost = acknowledged - primary().smembers("values")
    assert not lost, f"{len(acknowledged)} writes acknowledged, {len(lost)} lost"
