"""Controls Fermata's clusters through the program fermata and its JSON output.

Begin with Client, or with the fixture fermata_cluster of pytest.
"""

from ._client import Client
from ._cluster import Cluster
from ._documents import Execution, Fault, Guest
from ._errors import CommandError, Error

__all__ = ["Client", "Cluster", "CommandError", "Error", "Execution", "Fault", "Guest"]
