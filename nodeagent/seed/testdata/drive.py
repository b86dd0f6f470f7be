"""Runs the steps of the handler on a directory. Usage: drive.py ROOT <[SETTINGS, CONFIG]. Prints the amended CONFIG."""

import json
import os
import sys

import handler

machine = handler.Machine(sys.argv[1])
settings, config = json.load(sys.stdin)
instance = "/var/lib/cloud/instances/now"
os.makedirs(machine.root + instance, exist_ok=True)
handler.forget_once(machine, settings, instance)
handler.amend(machine, config, settings, {"users": ["default"], "default_user": "debian"})
handler.exempt_gateways(machine, settings["gateways"])
json.dump(config, sys.stdout)
