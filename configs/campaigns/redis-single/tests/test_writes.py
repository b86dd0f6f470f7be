import time
import uuid

from redis import ConnectionError, Redis, TimeoutError
from redis.backoff import ConstantBackoff
from redis.retry import Retry


def test_acknowledged_writes_are_kept() -> None:
    # The client waits for a server that restarts, so that the test gets to its assertion.
    server = Redis(
        port=6380,
        socket_timeout=30,
        retry=Retry(ConstantBackoff(0.5), 400),
        retry_on_error=[ConnectionError, TimeoutError],
    )
    key, acknowledged = str(uuid.uuid4()), 0
    end = time.monotonic() + 5
    while time.monotonic() < end:
        server.sadd(key, acknowledged)
        acknowledged += 1
        time.sleep(0.05)

    found = server.scard(key)
    assert found == acknowledged, f"{acknowledged} writes acknowledged, {found} found"
