"""Downloads from the real hub, with the user's mirror, proxy and token."""

import json
import subprocess
import sys

from plain_environment import USERS_ENVIRONMENT

PROGRAM = "import huggingface_hub, json, sys; print(huggingface_hub.snapshot_download(**json.loads(sys.argv[1])))"
MAX_TIMEOUT_S = 86400  # The library's HTTP client fails on a timeout of several weeks.


def snapshot(name, **options):
    """The repository's folder. The library reads its variables when it is imported, so it gets a process of its own."""
    command = [sys.executable, "-c", PROGRAM, json.dumps({"repo_id": name, **options})]
    timeouts = {name: str(min(int(USERS_ENVIRONMENT[name]), MAX_TIMEOUT_S))
                for name in ("HF_HUB_ETAG_TIMEOUT", "HF_HUB_DOWNLOAD_TIMEOUT") if name in USERS_ENVIRONMENT}
    return subprocess.check_output(command, env=USERS_ENVIRONMENT | timeouts, text=True).splitlines()[-1]
