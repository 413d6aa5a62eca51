"""The erasures that releases since 0.8.0 could only note on a full disk hide their responses, and reach the database."""

import unittest

from harness import Process, cli, entries, packed, postdating_environment, unpacked, wait_until
from responses_test import serve
from stores import disk_store, left_by, stop
from tombstones_test import RESPONSES, create_all, erase_all_but_one, has_only

FORM = "encrypted"


def notes_in(files):
    return {name: data for name, data in files.items() if name.rpartition("/")[2].startswith(("erased-", "erasures-wait"))}


def observe():
    with disk_store({}) as (disk, read):
        with serve(FORM, *disk, env=postdating_environment()) as server:
            responses = create_all(server)
            texts = left_by(server, read)
        with serve(FORM, *disk, env=postdating_environment()) as server:
            assert has_only(server, responses, *RESPONSES)
            full_disk = ["strace", "-f", "-e", "trace=pwrite64", "-e", "inject=pwrite64:error=ENOSPC", "-p", str(server.process.pid)]
            with Process(cli.HOME.name, "strace", full_disk, "attached"):
                erase_all_but_one(server, responses)
                notes = notes_in(read())
    assert len(notes) >= len(RESPONSES), notes
    return {"disk": {"responses": responses, "files": packed(texts | notes)}}


class ErasureNotesTest(unittest.TestCase):
    def test_noted_erasures_hold_at_once_and_after_their_notes_are_gone(self):
        for record in entries("erasure_notes", "disk"):
            with disk_store(unpacked(record["files"])) as (disk, read):
                for _ in range(2):
                    with serve(FORM, *disk) as server:
                        self.assertTrue(has_only(server, record["responses"], "kept"))
                        wait_until(lambda: not notes_in(read()), "the removal of the notes")
                        stop(server)


if __name__ == "__main__":
    unittest.main()
