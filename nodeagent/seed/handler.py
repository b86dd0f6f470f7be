#part-handler
"""The part of Fermata's seed that needs to see the image and the merged user data.

cloud-init runs it at each boot, before any module and so before sshd ("Part handler" in its manual). It must work with
Python 3.6.
"""

import base64
import email
import glob
import json
import logging
import os
import re
import shutil
import struct
import subprocess
from typing import Any, Callable, Dict, List, Optional, Set, Tuple

Config = Dict[str, Any]

LOG = logging.getLogger("fermata")

# These comments end the lines of keys, as in config.go.
CLUSTER_MARK = " fermata:cluster"
GIVEN_MARK = " fermata:ssh_keys"

KEYS = "ssh_authorized_keys"
KNOWN_HOSTS = "/etc/ssh/ssh_known_hosts"
ROOT_KEY = "/root/.ssh/id_ed25519"
PENALTIES = "/etc/ssh/sshd_config.d/99-fermata.conf"
# What seeds without marks have added to KNOWN_HOSTS.
UNMARKED_HOST = re.compile(r"^\* ssh-ed25519 \S+$", re.M)


class Machine:
    """The files of a guest, below a directory."""

    def __init__(self, root: str) -> None:
        self.root = root

    def glob(self, pattern: str) -> List[str]:
        return [path[len(self.root):] for path in glob.glob(glob.escape(self.root) + pattern)]

    def read(self, path: str) -> str:
        """Returns "" for all but a regular file that can be read. Any user can leave a pipe in a home."""
        try:
            if os.path.isfile(self.root + path):
                with open(self.root + path, encoding="utf-8", errors="surrogateescape", newline="") as f:
                    return f.read()
        except OSError as err:
            LOG.warning("fermata: %s", err)
        return ""

    def write(self, path: str, text: str) -> None:
        """Keeps the owner, mode and label of the file."""
        with open(self.root + path, "w", encoding="utf-8", errors="surrogateescape", newline="") as f:
            f.write(text)

    def drop_lines(self, path: str, stale: Callable[[str], bool]) -> None:
        lines = self.read(path).split("\n")
        kept = [line for line in lines if not stale(line.strip())]
        if kept != lines:
            attempt(self.write, path, "\n".join(kept))

    def table(self, path: str) -> Dict[str, List[str]]:
        rows = [line.split(":") for line in self.read(path).splitlines()]
        return {row[0]: row for row in rows}

    def homes(self) -> Dict[str, str]:
        return {name: row[5] for name, row in self.table("/etc/passwd").items() if len(row) > 5}


def attempt(step: Callable[..., None], *args: Any) -> None:
    """Runs a step whose failure must not keep the others from running."""
    try:
        step(*args)
    except Exception:
        LOG.warning("fermata: %s has failed", step.__name__, exc_info=True)


def read_private(pem: str) -> Tuple[str, bool]:
    """Returns the public key of a private one in base64, and whether it has a comment (PROTOCOL.key of OpenSSH)."""

    def fields(data: bytes, count: int) -> Tuple[List[bytes], bytes]:
        found = []
        for _ in range(count):
            end = 4 + struct.unpack(">I", data[:4])[0]
            found.append(data[4:end])
            data = data[end:]
        return found, data

    try:
        _, rest = fields(base64.b64decode(pem.split("-----")[2])[len(b"openssh-key-v1\0"):], 3)
        (public, private), _ = fields(rest[4:], 2)
        return base64.b64encode(public).decode(), fields(private[8:], 4)[0][3] != b""
    except (IndexError, ValueError, struct.error):  # another format, or encrypted
        return "", True


def earlier_seed(machine: Machine, directory: str) -> Optional[Config]:
    """Returns the cloud-config of the seed that cloud-init has kept in a directory, if it is one of ours."""
    try:
        last = email.message_from_string(machine.read(directory + "/user-data.txt")).get_payload()[-1]
        config = json.loads(last.get_payload(decode=True).decode().split("\n", 1)[1])
        return config if ROOT_KEY in [f["path"] for f in config["write_files"]] else None
    except (AttributeError, LookupError, TypeError, ValueError):
        return None


def authorized_files(machine: Machine) -> Set[str]:
    patterns = [".ssh/authorized_keys", ".ssh/authorized_keys2"]
    for path in ["/etc/ssh/sshd_config"] + machine.glob("/etc/ssh/sshd_config.d/*"):
        for value in re.findall(r"(?im)^\s*AuthorizedKeysFile[ \t=]+(.*)", machine.read(path)):
            patterns += value.replace('"', "").split()
    homes = machine.homes().items()
    return {os.path.join(home, p.replace("%h", home).replace("%u", name)) for name, home in homes for p in patterns}


def forget_earlier_clusters(machine: Machine, settings: Config, instance: str) -> None:
    """Removes the keys that other seeds have left on a disk that was saved as an image."""
    files = authorized_files(machine)
    lines = {line.strip() for path in files for line in machine.read(path).split("\n")}
    given = {line for line in lines if line.endswith(GIVEN_MARK)}
    clusters = {line.split()[-2] for line in lines if line.endswith(CLUSTER_MARK)}

    # Older seeds have no marks. cloud-init has kept them, unless somebody has run "cloud-init clean".
    records = []
    for directory in machine.glob(os.path.dirname(instance) + "/*"):
        seed = earlier_seed(machine, directory) if directory != instance else None
        if seed:
            records.append(directory)
            clusters |= {read_private(f["content"])[0] for f in seed["write_files"] if f["path"] == ROOT_KEY}
            given |= {key for user in seed.get("users", []) if isinstance(user, dict) for key in user[KEYS]}
    public, commented = read_private(machine.read(ROOT_KEY))
    if not commented and UNMARKED_HOST.search(machine.read(KNOWN_HOSTS)):
        clusters.add(public)

    given -= set(settings["keys"])
    clusters -= {"", settings["keys"][0].split()[1]}
    for path in files:
        machine.drop_lines(path, lambda line: line in given or not clusters.isdisjoint(line.split()))
    for home in set(machine.homes().values()) | set(machine.glob("/home/*")):
        if read_private(machine.read(home + "/.ssh/id_ed25519"))[0] in clusters:
            attempt(os.remove, machine.root + home + "/.ssh/id_ed25519")

    def is_earlier_host(line: str) -> bool:
        if line.endswith(CLUSTER_MARK):
            return settings["host_key"] not in line
        return bool(clusters and UNMARKED_HOST.match(line))

    machine.drop_lines(KNOWN_HOSTS, is_earlier_host)
    for directory in records:
        attempt(shutil.rmtree, machine.root + directory)


def forget_once(machine: Machine, settings: Config, instance: str) -> None:
    """Leaves homes alone at a reboot. By then they may be on a network, and have keys that their users have added."""
    done = instance + "/fermata-forgotten"
    if not os.path.exists(machine.root + done):
        forget_earlier_clusters(machine, settings, instance)
        machine.write(done, "")


def names_in(value: Any) -> List[str]:
    """Returns the names in a value of groups, in each form that cloud-init accepts."""
    if isinstance(value, str):
        return [name.strip() for name in value.split(",")]
    return [name for item in value for name in names_in(item)] if isinstance(value, (list, dict)) else []


def entries_of(users: Any) -> List[Any]:
    """Returns a value of users as a list (_normalize_users in cloudinit/distros/ug_util.py)."""
    if isinstance(users, dict):
        wanted = {name: v for name, v in users.items() if isinstance(v, dict) or is_true(v)}
        return [dict(v, name=name) if isinstance(v, dict) else name for name, v in wanted.items()]
    return list(users) if isinstance(users, list) else names_in(users)


def is_true(value: Any) -> bool:
    return str(value).strip().lower() in ("true", "1", "on", "yes")


def with_keys(entry: Config, keys: List[str]) -> Config:
    """Adds keys to an entry of users that has some. Of several lists for one user, cloud-init takes only the first."""
    entry = {key.replace("-", "_"): value for key, value in entry.items()}
    if KEYS in entry:
        own = entry[KEYS] or []
        entry[KEYS] = ([own] if isinstance(own, str) else list(own.values() if isinstance(own, dict) else own)) + keys
    return entry


def default_name(config: Config, image: Config) -> Any:
    default = config.get("user") or {}
    return default if isinstance(default, str) else default.get("name", image["default_user"])


def admit_user(machine: Machine, config: Config, appended: List[Any], image: Config) -> None:
    """Fits the entries that the seed has appended to users to the operator's, and to the image."""
    ours = dict(appended[-1])
    name, users = ours["name"], entries_of(config.get("users"))
    if users[-len(appended):] == appended:
        # The operator's list replaces the image's, as always. With "default", the image's settings would beat theirs.
        users = users[:-len(appended)] or entries_of(image["users"])

    default = config.get("user") or {}
    is_default = name == default_name(config, image)
    if is_default and isinstance(default, dict) and default:
        config["user"] = with_keys(default, ours[KEYS])
    aliases, own = [name, "default"] if is_default else [name], []
    for i, entry in enumerate(users):
        if isinstance(entry, dict) and entry.get("name", "default") in aliases:
            users[i] = with_keys(entry, ours[KEYS])
            own.append(users[i])

    # These count only where the operator's entries are silent.
    if os.path.exists(machine.root + "/bin/bash"):
        ours["shell"] = "/bin/bash"
    if name in machine.table("/etc/group") or name in names_in([part.get("groups") for part in own + [config]]):
        ours["primary_group"] = name  # useradd refuses to make the group again
    config["users"] = users + [ours]

    home = machine.homes().get(name) or next((entry["homedir"] for entry in own if entry.get("homedir")), None)
    for f in config.get("write_files") or []:
        if home and f.get("path") == "/home/" + name + "/.ssh/id_ed25519" and f.get("defer"):
            f["path"] = home + "/.ssh/id_ed25519"


def amend(machine: Machine, config: Config, settings: Config, image: Config) -> None:
    """Changes the merged cloud-config so that the cluster's key can log in. image has users and default_user."""
    if is_true(config.get("disable_root")) and isinstance(config.get(KEYS), list):
        # cloud-init would put a command that refuses the login before the keys that root has got by write_files.
        others = [key for key in config.pop(KEYS) if key not in settings["keys"]]
        if others:  # its schema allows no empty list
            config[KEYS] = others
    if settings["users"]:
        admit_user(machine, config, settings["users"], image)
    login = settings["users"][-1]["name"] if settings["users"] else "root"
    if config.get("password") and login == default_name(config, image):
        # cloud-init lets that password expire, and sshd then runs no commands for the user.
        config["chpasswd"] = dict({"expire": False}, **(config.get("chpasswd") or {}))
    if read_private((config.get("ssh_keys") or {}).get("ed25519_private") or "")[0] not in settings["host_key"].split():
        LOG.warning("fermata cannot log in: user data replaces the cluster's host key; remove ssh_keys.ed25519_private")


def exempt_gateways(machine: Machine, gateways: List[str]) -> None:
    """Keeps a few refused logins from blocking all: they share one address, which sshd penalises from 9.8 on."""
    if os.path.exists(machine.root + PENALTIES):
        os.remove(machine.root + PENALTIES)
    sshd = machine.root + "/usr/sbin/sshd"
    if not gateways or not os.path.exists(sshd) or not os.path.isdir(machine.root + os.path.dirname(PENALTIES)):
        return
    # sshd does not start with an option that it does not know. -G checks one without host keys.
    option = "PerSourcePenaltyExemptList " + ",".join(gateways)
    quiet = subprocess.DEVNULL
    if subprocess.call([sshd, "-G", "-f", os.devnull, "-o", option], stdin=quiet, stdout=quiet, stderr=quiet) == 0:
        machine.write(PENALTIES, option + "\n")


def amend_file(machine: Machine, settings: Config, cloud: Any) -> None:
    import yaml  # cloud-init needs it, too

    path = cloud.paths.get_ipath("cloud_config")
    config = yaml.load(machine.read(path), Loader=getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    image = {"users": cloud.cfg.get("users"), "default_user": (cloud.distro.get_default_user() or {}).get("name")}
    amend(machine, config, settings, image)
    machine.write(path, "#cloud-config\n" + yaml.safe_dump(config, default_flow_style=False))


# The rest is what cloud-init asks of a part handler.

frequency = "always"
received: Config = {}


def list_types() -> List[str]:
    return ["text/x-fermata"]


def handle_part(cloud: Any, content_type: str, _filename: Optional[str], payload: Optional[str]) -> None:
    """Gets the settings as a part. Handlers end in the order of their registration, so the merged file exists then."""
    if content_type in list_types() and payload:
        received.update(json.loads(payload))
    elif content_type == "__end__":
        machine = Machine("")
        attempt(forget_once, machine, received, cloud.paths.get_ipath())
        attempt(amend_file, machine, received, cloud)
        attempt(exempt_gateways, machine, received["gateways"])
