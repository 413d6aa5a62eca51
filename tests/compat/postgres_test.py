"""A PostgreSQL database of an earlier release keeps its responses, chains, tombstones and quota, plain or encrypted.

A record is the output of pg_dump, and since 0.6.0 the erasures that waited for the database.
The API is the judge, so a server may migrate the schema.
"""

import contextlib
import itertools
import re
import subprocess
import unittest

from harness import Postgres, bearer, entries, free_port, packed, postdating_environment, restricted, unpacked, wait_until
from responses_test import ALICE, BOB, METADATA, RESPONSES, create, sequels, serve
from stores import FORMS, disk_store, left_by, stop
from tombstones_test import RECORDED_ADDRESS, readdressed

QUOTA_BYTES, TOMBSTONE_BYTES = 48 << 10, 512
ERASED = {"deleted": (ALICE, "", None, "Gone"), "cleared": (ALICE, "cleared", None, "Gone")}
ALL = RESPONSES | ERASED
DATABASES = (f"release{number}" for number in itertools.count())
# The database's clock decides what has expired, so a restored dump is moved to the present.
# A response that a later one keeps has no times of its own.
MOVE_TO_PRESENT = """
UPDATE kvasir_responses SET stamp = stamp + age, expires_at = expires_at + age,
    used_at = CASE WHEN expires_at = 'infinity' THEN used_at ELSE used_at + extract(epoch FROM age) * 1e6 END
FROM (SELECT now() - max(stamp) - interval '1 hour' AS age FROM kvasir_responses) dump;"""


def new_database(postgres):
    name = next(DATABASES)
    postgres.sql("postgres", f"CREATE DATABASE {name} OWNER kvasir")
    return postgres.url(name)


def dump(postgres, url):
    """Without the commands that only a recent psql knows."""
    return re.sub(rb"(?m)^\\(un)?restrict .*\n", b"", subprocess.check_output([postgres.programs / "pg_dump", url]))


def run_script(postgres, url, script):
    subprocess.run([postgres.programs / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", url], input=script, stdout=subprocess.DEVNULL, check=True)


def send(server, method, responses, name, key=None):
    owner, salt, *_ = ALL[name]
    path = f"/v1/responses/{responses[name]['id']}" + (f"?cache_salt={salt}" if salt else "")
    return server.request(method, path, None, bearer(key or owner))


def usage(server):
    """The bytes in use, and the quota."""
    text = server.request("GET", "/metrics", None, bearer(ALICE))[2]
    return [int(float(value)) for name in ("bytes", "limit_bytes") for value in re.findall(rf"(?m)^kvasir_responses_{name} (.*)", text)]


def address_of(url):
    return re.sub(r"//.*@", "//", url)


def observe_erasures(postgres, form, responses):
    """The files that a deletion and two clears leave while the database is down."""
    url = postgres.url("down", port=free_port())
    with disk_store({}) as (disk, read), serve(form, *disk, "--responses", url, env=postdating_environment()) as server:
        assert send(server, "DELETE", responses, "second")[0] == 503
        server.post("/v1/kv/clear", {"cache_salt": "pepper"}, bearer(ALICE))
        server.post("/v1/kv/clear", {"all_salts": True}, bearer(BOB))
        files = {name: data for name, data in left_by(server, read).items() if name.startswith("postgresql/")}
    return packed(readdressed(files, form, address_of(url), RECORDED_ADDRESS))


def observe_form(postgres, form):
    url, responses = new_database(postgres), {}
    with serve(form, "--responses", f"{url},{QUOTA_BYTES >> 10}K") as server:
        for name, (key, salt, previous, text) in ALL.items():
            responses[name] = create(server, key, input=text, cache_salt=salt or None, metadata=METADATA.get(name),
                                     previous_response_id=previous and responses[previous]["id"])
        assert send(server, "DELETE", responses, "deleted")[0] == 200
        server.post("/v1/kv/clear", {"cache_salt": "cleared"}, bearer(ALICE))
        stop(server)
    script = dump(postgres, url)
    with serve(form, "--responses", url) as server:
        wait_until(lambda: usage(server)[1:] == [QUOTA_BYTES], "the quota")
        return {"usage": usage(server), "sequels": sequels(server, responses), "responses": responses, **packed({"dump": script}),
                "erasures": observe_erasures(postgres, form, responses)}


def observe_without_quota(postgres):
    """Since 0.13.0, a URL without a size leaves a number that means no quota."""
    url = new_database(postgres)
    with serve("plain", "--responses", url) as server:
        responses = {"first": create(server)}
        wait_until(lambda: usage(server)[0] > 0, "the usage")
        return {"usage": usage(server), "responses": responses, **packed({"dump": dump(postgres, url)})}


def observe():
    with Postgres() as postgres:
        return {form: observe_form(postgres, form) for form in FORMS} | {"no quota": observe_without_quota(postgres)}


def cases():
    return [(form, record) for form in FORMS for record in entries("postgres", form)]


class PostgresTest(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        cls.postgres = cls.enterClassContext(Postgres())

    @contextlib.contextmanager
    def restored(self, form, record):
        """Yields a function that starts a server. Its URL has no size, so the recorded quota holds."""
        self.url, self.responses = new_database(self.postgres), record["responses"]
        run_script(self.postgres, self.url, unpacked({"dump": record["dump"]})["dump"])
        run_script(self.postgres, self.url, MOVE_TO_PRESENT.encode())
        with self.subTest(form=form):
            yield lambda *options: serve(form, "--responses", self.url, *options)

    def check_has_only(self, server, *names):
        for name, recorded in self.responses.items():
            status, _, reply = send(server, "GET", self.responses, name)
            self.assertEqual(status, 200 if name in names else 404, name)
            if name in names:
                self.assertEqual(restricted(reply, recorded), recorded)

    def test_their_owner_reads_continues_and_erases_them(self):
        for form, record in cases():
            with self.restored(form, record) as start:
                with start() as server:
                    self.check_has_only(server, *RESPONSES)
                    self.assertEqual([send(server, method, self.responses, "first", BOB)[0] for method in ("GET", "DELETE")], [404, 404])
                    self.assertEqual(sequels(server, self.responses), record["sequels"])
                    self.assertEqual(b"A secret.".hex().encode() in dump(self.postgres, self.url), form == "plain")
                    self.assertEqual(send(server, "DELETE", self.responses, "second")[0], 200)
                with start() as server:
                    self.check_has_only(server, *RESPONSES.keys() - {"second"})
                    refusal = create(server, previous_response_id=self.responses["third"]["id"])
                    self.assertEqual(refusal["error"]["code"], "previous_response_not_found")
                    self.assertEqual(server.post("/v1/kv/clear", {"all_salts": True}, bearer(ALICE))["not_reached"], [])
                    self.check_has_only(server, "bob's")
                    self.assertNotIn(b"A secret.".hex().encode(), dump(self.postgres, self.url))

    def test_waiting_erasures_are_delivered(self):
        waiting = [(form, record) for form, record in cases() if "erasures" in record]
        self.assertTrue(waiting)
        for form, record in waiting:
            with self.restored(form, record) as start, start() as other:
                self.check_has_only(other, *RESPONSES)
                files = readdressed(unpacked(record["erasures"]), form, RECORDED_ADDRESS, address_of(self.url))
                with disk_store(files) as (disk, _), start(*disk) as server:
                    self.check_has_only(server, "first", "third")
                    wait_until(lambda: all(send(other, "GET", self.responses, name)[0] == 404
                                           for name in ("second", "salted", "bob's")), "the delivery")
                    self.check_has_only(other, "first", "third")

    def test_the_quota_counts_their_bytes_and_displaces_whole_conversations(self):
        for form, record in cases():
            with self.restored(form, record) as start, start() as server:
                wait_until(lambda: usage(server)[1:] == [QUOTA_BYTES], "the recorded quota")
                # 0.5.0 also charges for each tombstone.
                self.assertIn(record["usage"][0] - usage(server)[0], (0, len(ERASED) * TOMBSTONE_BYTES))
                for _ in range(QUOTA_BYTES // 1000):
                    self.assertTrue(create(server, max_output_tokens=1)["store"])
                self.assertEqual([send(server, "GET", self.responses, name)[0] for name in RESPONSES], [404] * 4 + [200])

    def test_a_database_without_a_quota_has_none_until_it_gets_a_size(self):
        for record in entries("postgres", "no quota"):
            with self.restored("plain", record) as start:
                with start() as server:
                    self.check_has_only(server, "first")
                    wait_until(lambda: usage(server) == record["usage"], "the recorded usage")
                with serve("plain", "--responses", f"{self.url},{QUOTA_BYTES >> 10}K") as server:
                    wait_until(lambda: usage(server)[1:] == [QUOTA_BYTES], "the new quota")
                    self.check_has_only(server, "first")


if __name__ == "__main__":
    unittest.main()
