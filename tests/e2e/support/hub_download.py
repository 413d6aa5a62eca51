"""Downloads from the real hub, with the user's mirror, proxy and token."""

import json
import subprocess
import sys

from plain_environment import USERS_ENVIRONMENT

PROGRAM = "import huggingface_hub, json, sys; print(huggingface_hub.snapshot_download(**json.loads(sys.argv[1])))"


def snapshot(name, **options):
    """The repository's folder. The library reads its variables when it is imported, so it gets a process of its own."""
    command = [sys.executable, "-c", PROGRAM, json.dumps({"repo_id": name, **options})]
    return subprocess.check_output(command, env=USERS_ENVIRONMENT, text=True).splitlines()[-1]
