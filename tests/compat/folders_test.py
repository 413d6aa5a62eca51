"""What releases since 0.13.0 have kept in the state folder still opens: notes of folders, records of mounts and a node's responses.

Each recorded place has one response, and tombstones of every kind. HOME stands for the folder that holds them all.
"""

import hashlib
import os
import pathlib
import re
import tempfile
import unittest

from harness import bearer, cli, entries, free_port, unpacked
from nodes_test import PROMPT
from responses_test import ALICE, serve
from stores import blocks_in, disk_store, node_store, read_files, run_import, write_files
from support.stores import StorageNode  # harness has put tests/e2e on the path.
from tombstones_test import RECORDED_ADDRESS, has_only, readdressed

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

    def environment(self):
        return cli.clean_environment() | {"XDG_STATE_HOME": f"{self.name}/state", "XDG_CACHE_HOME": f"{self.name}/cache"}

    def serve(self, *options):
        return serve(FORM, *(option.replace("HOME", self.name) for option in options), env=self.environment())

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


def observe_mounts():
    with Home() as home, tempfile.TemporaryDirectory(dir=OTHER_DISK) as folder, home.serve("--kv-disk", folder):
        record = pathlib.Path(home.name, name_of_mounts(folder))
        texts = {end: pathlib.Path(f"{record}{end}").read_text() for end in ("", ".id")}
    assert OTHER_DISK in texts[".id"].split(), texts
    return texts


def observe():
    return {"mounts with an id": observe_mounts()}


class FoldersTest(cli.ProgramTest):
    def test_each_folder_opens_with_its_own_options(self):
        for record in entries("folders", "servers"):
            for folder, options in PLACES.items():
                with self.subTest(folder), Home() as home:
                    home.restore(record["files"])
                    with home.serve(*options) as server:
                        self.assertTrue(has_only(server, record["responses"][folder], "kept"))

    def test_the_notes_name_the_folders_until_they_are_imported(self):
        for record in entries("folders", "servers"):
            with Home() as home:
                home.restore(record["files"])
                folders = [f"{home.name}/{folder}" for folder in PLACES]
                listed = self.works("import", env=home.environment()).stdout.decode().splitlines()
                self.assertEqual(sorted(listed), sorted(f"{folder}: has responses or erasures to import" for folder in folders))
                with home.serve("--responses", "HOME/new") as server:
                    self.assertEqual([folder for folder in folders if f"kvasir import {folder}`" not in server.log_text()], [])
                    server.post("/v1/kv/clear", {"cache_salt": PROMPT["cache_salt"]}, bearer(ALICE))
                    self.assertTrue(blocks_in(read_files(f"{home.name}/kv")))
                    run_import(FORM, *folders, "--responses", f"{home.name}/new", env=home.environment())
                    self.assertEqual([folder for folder in PLACES if not has_only(server, record["responses"][folder], "kept")], [])
                with home.serve("--responses", "HOME/new") as server:
                    self.assertNotIn("kvasir import", server.log_text())

    def test_a_node_without_a_disk_starts_once_its_responses_are_imported(self):
        for record in entries("folders", "node"):
            with Home() as home:
                home.restore(record["files"], port := free_port())
                [folder] = pathlib.Path(home.name, NODES).iterdir()
                self.fails("store", "--listen", f"127.0.0.1:{port}", env=home.environment(), says=f"kvasir import {folder}")
                run_import(FORM, str(folder), "--responses", f"{home.name}/new")
                # Of two addresses, the last one counts.
                with (StorageNode("--listen", f"127.0.0.1:{port}", env=home.environment()),
                      home.serve("--responses", "HOME/new", "--kv-remote", f"node://127.0.0.1:{port}") as server):
                    self.assertTrue(has_only(server, record["responses"], "kept"))

    def test_the_erasures_beside_named_responses_count_in_the_import(self):
        for record in entries("folders", "outbox"):
            with disk_store({}) as ((_, folder), _):
                def upgrade(source, url, record=record, folder=folder):
                    write_files(folder, readdressed(unpacked(record["waiting"]), FORM, RECORDED_ADDRESS, url))
                    run_import(FORM, source, "--responses", folder, "--kv-remote", url)

                with node_store(unpacked(record["texts"]), upgrade) as (remote, _), serve(FORM, "--responses", folder, *remote) as server:
                    self.assertTrue(has_only(server, record["responses"], "kept"))

    def test_a_record_of_mounts_reveals_an_unmounted_disk(self):
        for texts in [{"": text} for text in entries("folders", "mounts")] + entries("folders", "mounts with an id"):
            with Home() as home:
                folder = f"{home.name}/disk/kv"
                for end, text in texts.items():
                    home.write(name_of_mounts(folder) + end, text.replace(OTHER_DISK, f"{home.name}/disk").encode())
                self.fails("store", "--listen", f"127.0.0.1:{free_port()}", "--disk", folder, env=home.environment(),
                           code=1, says=("unmounted", name_of_mounts(folder)))


if __name__ == "__main__":
    unittest.main()
