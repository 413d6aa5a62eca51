"""What releases since 0.13.0 keep in the state folder still opens: notes of folders, records of mounts and a node's responses.

Each recorded place has one response, and tombstones of every kind. HOME stands for the folder that holds them all.
"""

import hashlib
import os
import pathlib
import re
import signal
import tempfile
import unittest

from harness import bearer, cli, entries, free_port, packed, postdating_environment, unpacked, wait_until
from nodes_test import PROMPT, complete
from responses_test import ALICE, serve
from stores import blocks_in, disk_store, left_by, node_store, read_files, stop, write_files
from support.stores import StorageNode  # harness has put tests/e2e on the path.
from tombstones_test import RECORDED_ADDRESS, create_all, erase_all_but_one, has_only, readdressed

FORM = "plain"
# By folder: the options that put responses there.
PLACES = {"state/kvasir/responses": ["--kv-disk", "auto"], "kv": ["--kv-disk", "HOME/kv"], "named": ["--responses", "HOME/named"]}
NOTE = r"state/kvasir/(response|kv)-folders/"
NODES = "state/kvasir/nodes/"
OTHER_DISK = "/dev/shm"


def name_of_note(folder):
    return hashlib.sha256(folder).hexdigest()[:32]


def name_of_mounts(folder):
    machine = pathlib.Path("/etc/machine-id")
    text = machine.read_text().strip() if machine.exists() else ""
    return "state/kvasir/mounts/" + hashlib.sha256(f"{text}{folder}/".encode()).hexdigest()[:16]


class Home(tempfile.TemporaryDirectory):
    def __enter__(self):
        return self

    def environment(self, base=None):
        return (base or cli.clean_environment()) | {"XDG_STATE_HOME": f"{self.name}/state", "XDG_CACHE_HOME": f"{self.name}/cache"}

    def serve(self, *options, base=None):
        return serve(FORM, *(option.replace("HOME", self.name) for option in options), env=self.environment(base))

    def record(self):
        """A note's name derives from its folder's path, so the record has the folder's name instead."""
        files = {}
        for name, data in read_files(self.name).items():
            if note := re.match(NOTE, name):
                assert name == note[0] + name_of_note(data), name
                files[note[0] + os.path.basename(data.decode())] = data.replace(self.name.encode(), b"HOME")
            elif not name.startswith("state/kvasir/mounts/"):  # They describe the recording machine.
                files[re.sub(rf"^{NODES}\d+-{re.escape(os.uname().nodename)}-", f"{NODES}PORT-MACHINE-", name)] = data
        return packed(files)

    def write(self, name, data):
        os.makedirs(os.path.dirname(f"{self.name}/{name}"), mode=0o700, exist_ok=True)
        write_files(self.name, {name: data})

    def restore(self, files, node_port=0):
        for name, data in unpacked(files).items():
            if note := re.match(NOTE, name):
                folder = data.replace(b"HOME", self.name.encode())
                self.write(note[0] + name_of_note(folder), folder)
            else:
                self.write(name.replace("PORT-MACHINE", f"{node_port}-{os.uname().nodename}"), data)


def fill(server):
    responses = create_all(server)
    erase_all_but_one(server, responses)
    assert has_only(server, responses, "kept")
    return responses


def observe_servers():
    responses = {}
    with Home() as home:
        for folder, options in PLACES.items():
            with home.serve(*options, base=postdating_environment()) as server:
                responses[folder] = fill(server)
                if folder == "kv":
                    complete(server)
                stop(server)
        return {"responses": responses, "files": home.record()}


def observe_node():
    with Home() as home, StorageNode(env=home.environment()) as node:
        with serve(FORM, "--kv-remote", node.url, env=postdating_environment()) as server:
            responses = fill(server)
            stop(server)
        node.process.send_signal(signal.SIGTERM)
        node.process.wait()
        return {"responses": responses, "files": home.record()}


def observe_outbox():
    """With `--responses DIR`, the erasures for a node that is down wait in DIR/remote."""
    with node_store({}) as (remote, read), serve(FORM, *remote, env=postdating_environment()) as server:
        responses = create_all(server)
        texts = left_by(server, read)
    down = f"node://127.0.0.1:{free_port()}"
    with (disk_store({}) as ((_, folder), read),
          serve(FORM, "--responses", folder, "--kv-remote", down, env=postdating_environment()) as server):
        erase_all_but_one(server, responses)
        waiting = readdressed(left_by(server, read), FORM, down, RECORDED_ADDRESS)
    assert "remote/responses.db" in waiting
    return {"responses": responses, "texts": packed(texts), "waiting": packed(waiting)}


def observe_mounts():
    with Home() as home, tempfile.TemporaryDirectory(dir=OTHER_DISK) as folder, home.serve("--kv-disk", folder):
        text = pathlib.Path(home.name, name_of_mounts(folder)).read_text()
    assert OTHER_DISK in text.split(), text
    return text


def observe():
    return {"servers": observe_servers(), "node": observe_node(), "outbox": observe_outbox(), "mounts": observe_mounts()}


class FoldersTest(cli.ProgramTest):
    def test_each_folder_opens_with_its_own_options(self):
        for record in entries("folders", "servers"):
            for folder, options in PLACES.items():
                with self.subTest(folder), Home() as home:
                    home.restore(record["files"])
                    with home.serve(*options) as server:
                        self.assertTrue(has_only(server, record["responses"][folder], "kept"))

    def test_the_notes_lead_to_the_folders(self):
        for record in entries("folders", "servers"):
            with Home() as home:
                home.restore(record["files"])
                self.assertTrue(blocks_in(read_files(f"{home.name}/kv")))
                with home.serve("--responses", "HOME/new") as server:
                    self.assertEqual([folder for folder in PLACES if not has_only(server, record["responses"][folder], "kept")], [])
                    server.post("/v1/kv/clear", {"cache_salt": PROMPT["cache_salt"]}, bearer(ALICE))
                    wait_until(lambda: not blocks_in(read_files(f"{home.name}/kv")), "the erasure of the KV")

    def test_the_responses_of_a_node_without_a_disk_are_read(self):
        for record in entries("folders", "node"):
            with Home() as home:
                home.restore(record["files"], port := free_port())
                # Of two addresses, the last one counts.
                with (StorageNode("--listen", f"127.0.0.1:{port}", env=home.environment()),
                      serve(FORM, "--kv-remote", f"node://127.0.0.1:{port}") as server):
                    self.assertTrue(has_only(server, record["responses"], "kept"))

    def test_the_erasures_beside_named_responses_are_delivered(self):
        for record in entries("folders", "outbox"):
            with node_store(unpacked(record["texts"])) as (remote, _), serve(FORM, *remote) as other:
                waiting = readdressed(unpacked(record["waiting"]), FORM, RECORDED_ADDRESS, remote[1])
                with disk_store(waiting) as ((_, folder), _), serve(FORM, "--responses", folder, *remote):
                    wait_until(lambda: has_only(other, record["responses"], "kept"), "the delivery")

    def test_a_record_of_mounts_reveals_an_unmounted_disk(self):
        for text in entries("folders", "mounts"):
            with Home() as home:
                folder = f"{home.name}/disk/kv"
                home.write(name_of_mounts(folder), text.replace(OTHER_DISK, f"{home.name}/disk").encode())
                self.fails("store", "--listen", f"127.0.0.1:{free_port()}", "--disk", folder, env=home.environment(),
                           says=("unmounted", name_of_mounts(folder)))


if __name__ == "__main__":
    unittest.main()
