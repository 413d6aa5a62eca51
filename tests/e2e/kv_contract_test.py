"""The contract for KV in docs/dev/ERASING.md, with real processes on a disk, Redis, storage nodes and a bucket.

    KVASIR_CONTRACT_SEEDS=1-20 KVASIR_CONTRACT_STORES=bucket,redis tests/e2e/kv_contract_test.py -k seeds

By default, only the directed cases run. A seed fixes the requests and faults, but not the timing of background work.
A failure prints all that happened.
"""

import concurrent.futures
import os
import random
import signal
import unittest

from support import s3_mock
from support.contract_faults import Disk, use_private_mounts
from support.contract_fleet import KEYS
from support.kv_contract_fleet import PROBE_KEY, Fleet, wait
from support.kv_contract_stores import STORES
from support.route_harness import FleetTest

FIRST_SEED, _, LAST_SEED = os.environ.get("KVASIR_CONTRACT_SEEDS", "").partition("-")
CHOSEN = os.environ.get("KVASIR_CONTRACT_STORES", ",".join(STORES)).split(",")
REMOTE = ("redis", "nodes", "bucket")
STEP_COUNT = 25
SALTS = ("", "s")


def setUpModule():
    use_private_mounts()


def retain(fleet, hides_settings):
    """From now on the bucket keeps versions."""
    if hasattr(fleet.store, "bucket") and not fleet.retains:
        fleet.store.bucket.is_versioned, fleet.store.hides_settings = True, hides_settings
        fleet.retains = "version"
        for member in fleet.members:
            fleet.restart(member)


def lose_a_write(fleet, member, who, salt, cleared_salt):
    fleet.disturb(member, "hold_write")
    fleet.prewarm(member, who, salt)
    return fleet.clear(member, who, cleared_salt)


def fail_writes(fleet, member):
    fleet.disturb(member, "cut_writes")
    fleet.prewarm(member, PROBE_KEY)


def take_any_step(fleet, draw):
    member, who, salt = draw.choice(fleet.members), draw.choice(KEYS), draw.choice(SALTS)
    cleared_salt, is_likely, is_rare = draw.choice([salt, None]), draw.random() < 0.6, draw.random() < 0.3
    draw.choices(*zip(
        (lambda: fleet.prewarm(member, who, salt), 8),
        (lambda: fleet.clear(member, who, cleared_salt), 5),
        (lambda: lose_a_write(fleet, member, who, salt, cleared_salt), 2),
        (lambda: fail_writes(fleet, member), 1),
        (lambda: fleet.disturb(member, "trickle"), 1),
        (lambda: fleet.disturb(member, "throttle"), 1),
        (lambda: fleet.disturb(member, "cut"), 1),
        (lambda: fleet.release(member), 4),
        (lambda: fleet.restart(member, kills=is_likely, sleeps=is_rare), 3),
        (lambda: retain(fleet, hides_settings=is_likely), 0.5),
        (fleet.settle, 1), strict=True))[0]()


class KvContractTest(FleetTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.stores = {name: cls.enterClassContext(STORES[name]()) for name in CHOSEN}

    def on_stores(self, case, names=STORES, has_group=False, **labels):
        """Runs case(fleet, a, b) on these stores at once, because it mostly waits. In the end, all promises must be kept."""
        def run(store):
            with Fleet(self.models, store, has_group) as fleet:
                try:
                    case(fleet, *fleet.open())
                    fleet.settle()
                except Exception as error:
                    error.add_note("\n".join(fleet.trace))
                    raise

        with concurrent.futures.ThreadPoolExecutor(len(self.stores)) as pool:
            runs = {name: pool.submit(run, store) for name, store in self.stores.items() if name in names}
        for name, each in runs.items():
            with self.subTest(store=name, **labels):
                each.result()

    @unittest.skipUnless(FIRST_SEED, "`./dev test soak/kv_contract` runs the seeds")
    def test_seeds(self):
        def case(fleet, seed):
            draw = random.Random(seed)
            for _ in range(STEP_COUNT):
                take_any_step(fleet, draw)
                fleet.check_health()
            fleet.settle()
            member, who = draw.choice(fleet.members), draw.choice(KEYS)  # Chance seldom leaves a clear to a sleeping model.
            fleet.disturb(member, "cut")
            fleet.clear(member, who, draw.choice([*SALTS, None]))
            fleet.restart(member, sleeps=True)

        for seed in range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1):
            self.on_stores(lambda fleet, *_, seed=seed: case(fleet, seed), has_group=seed % 2 == 0, seed=seed)

    def test_rule_1_a_clear_outlasts_a_late_write_also_after_a_restart(self):
        def case(fleet, a, b):
            fleet.prewarm(b, "ben")
            self.assertFalse(lose_a_write(fleet, a, "ann", "s", None))
            wait(lambda: fleet.clear(a, "ben", "unused"), "the clear of another key")
            fleet.restart(a)
            self.assertFalse(fleet.clear(a))
            self.assertTrue(fleet.release(a))
            if hasattr(fleet.store, "bucket"):
                wait(lambda: len(fleet.store.bucket.packs()) == 1, "a sweep before the last one")
        self.on_stores(case, REMOTE)

    def test_rules_1_and_2_hold_for_the_chats_of_a_group(self):
        def case(fleet, a, b):
            fleet.save(b, "ben", "s")
            fleet.save(b, "ben")
            fleet.save(a, "ann")
            wait(lambda: fleet.clear(a, "ann", ""), "a confirmed clear")
            fleet.check_store()
            fleet.save(a, "ben")
            lose_a_write(fleet, a, "ann", "", None)
            fleet.restart(a, sleeps=True)
        self.on_stores(case, has_group=True)

    def test_rule_1_a_late_write_without_a_name_is_swept_with_its_root(self):
        def case(fleet, a, _):
            fleet.disturb(a, "hold_write")
            fleet.prewarm(a)
            a.server.terminate()
            a.server.process.wait()
            for mark in fleet.marks(a, "late"):  # Those of 0.7.0 are empty.
                until = mark.stat().st_mtime
                mark.write_bytes(b"")
                os.utime(mark, (until, until))
            fleet.restart(a, kills=False)
            self.assertFalse(fleet.clear(a))
            self.assertTrue(fleet.release(a))
        self.on_stores(case, REMOTE)

    def test_rule_2_a_pending_clear_binds_the_servers_on_its_disk_and_one_finishes_it(self):
        def case(fleet, a, b):
            prompt = fleet.save(b, "ann", "s")
            b.kv = a.kv
            if not fleet.store.shared_disk:
                b.link = a.link  # A mark names the store's address.
            fleet.restart(b)
            fleet.disturb(a, "cut")
            self.assertFalse(fleet.clear(a))
            a.server.process.send_signal(signal.SIGSTOP)
            os.waitpid(a.server.process.pid, os.WUNTRACED)
            fleet.release(a)
            fleet.members.remove(a)
            wait(lambda: not fleet.prewarm(b, "ben").may_arrive, "a store that works")
            self.cached(b.server, "Hi", "ann", cache_salt="s")  # A search alone does not tell it whose salt that is.
            self.assertEqual(fleet.tokens_at(b.server, prompt), 0)
            a.server.kill()
            self.assertTrue(prompt.is_promised)
        self.on_stores(case)

    def test_rule_2_a_server_whose_models_sleep_finishes_the_clear_of_a_killed_one(self):
        def case(fleet, a, b):
            prompt = fleet.save(b, "ann", "s")
            b.kv, b.state, b.link = a.kv, a.state, a.link
            fleet.restart(b, sleeps=True)
            fleet.disturb(a, "cut")
            self.assertFalse(fleet.clear(a))
            a.server.kill()
            with fleet.serve(fleet.direct, "--kv-disk", a.kv) as renamed:
                wait(lambda: "a store with another address" in renamed.log_text(), "the warning")
            fleet.members.remove(a)
            self.assertTrue(prompt.is_promised)
        self.on_stores(case, ["redis"])

    def test_rule_2_another_endpoint_neither_gets_nor_ends_a_pending_clear(self):
        def case(fleet, a, b):
            fleet.save(b)
            fleet.disturb(a, "cut")
            self.assertFalse(fleet.clear(a))
            marks, link = fleet.clear_marks(a), a.link
            a.link = fleet.enter_context(fleet.store.Link(fleet.store))
            a.link.front.bucket = s3_mock.Bucket()
            fleet.restart(a)
            self.assertEqual((fleet.pending_count(a), fleet.clear_marks(a)), (0, marks))
            self.assertIn("at another endpoint", a.server.log_text())
            a.link = link
            fleet.restart(a)
        self.on_stores(case, ["bucket"])

    def test_rule_2_a_clear_gets_its_mark_when_the_disk_has_inodes_again(self):
        def case(fleet, a, b):
            fleet.save(b)
            disk = fleet.enter_context(Disk())
            a.kv, a.state = f"{disk.folder}/kv", f"{disk.folder}/state"
            fleet.restart(a)
            fleet.save(a, "ben")
            fleet.disturb(a, "cut")
            disk.use_up_inodes()
            self.assertFalse(fleet.clear(a, salt=""))
            disk.add_inodes()
            wait(lambda: len({mark.name for mark in fleet.clear_marks(a)}) == fleet.pending_count(a), "the marks")
            fleet.restart(a)
        self.on_stores(case, REMOTE)

    def test_rule_2_a_pending_clear_finishes_after_a_restart_and_for_a_sleeping_model(self):
        def case(fleet, a, b):
            prompts = [fleet.save(b, who, salt) for who in KEYS for salt in SALTS]
            fleet.disturb(a, "cut")
            self.assertFalse(fleet.clear(a, "ann", "s"))
            fleet.restart(a, sleeps=True)
            fleet.clear(a, "ben")
            self.assertEqual([prompt.is_promised for prompt in prompts], [False, True, True, True])
        self.on_stores(case)

    def test_rule_3_a_server_that_deletes_nothing_reports_versions_too(self):
        def case(fleet, a, b):
            retain(fleet, hides_settings=True)
            fleet.prewarm(a)
            for member in (a, b):
                wait(lambda: fleet.clear(member), "the clear")
            wait(lambda: "allow s3:GetLifecycleConfiguration" in b.server.log_text(), "the warning")
        self.on_stores(case, ["bucket"])

    def test_rule_4_only_a_saved_block_ends_a_failure_of_writes(self):
        def case(fleet, a, _):
            fail_writes(fleet, a)
            for salt in ("one", "two"):  # Each begins with a note, which works.
                fleet.check_health()
                fleet.prewarm(a, PROBE_KEY, salt)
            self.assertNotIn("again", a.server.log_text())
            fleet.release(a)
            self.assertFalse(fleet.is_up(a))
            wait(lambda: fleet.prewarm(a).is_saved and fleet.is_up(a), "a saved block")
        self.on_stores(case)

    def test_rule_5_a_reply_that_trickles_ends(self):
        def case(fleet, a, _):
            fleet.prewarm(a)
            fleet.disturb(a, "trickle")
            self.assertFalse(fleet.clear(a, salt=""))
            wait(lambda: fleet.pending_count(a) == 0, "the second attempt")
        self.on_stores(case, REMOTE)

    def test_rule_5_a_large_clear_runs_in_parallel_and_holds_up_no_other_key(self):
        def case(fleet, a, b):
            for salt in range(40):
                fleet.prewarm(b, "ann", str(salt))
            anns = {key.split("/")[0] + "/" for key in fleet.store.bucket.packs()}
            fleet.prewarm(b, "ben")
            a.link.front.rule = lambda request: s3_mock.TRICKLE if request.key in anns else None
            self.assertFalse(fleet.clear(a, "ann"))
            wait(lambda: fleet.clear(a, "ben"), "the other key's clear")
            self.assertGreater(len(anns & {request.key for request in a.link.front.requests}), 3)
            self.assertEqual(len(fleet.store.bucket.packs()), len(anns))
            a.link.front.pass_all()
        self.on_stores(case, ["bucket"])

    def test_rule_6_prewarming_names_the_store_that_lacks_its_kv(self):
        def case(fleet, a, _):
            fleet.disturb(a, "throttle")
            fleet.save(a)
            fleet.disturb(a, "cut_writes")
            self.assertFalse(fleet.prewarm(a).is_saved)
        self.on_stores(case)

    def test_rule_6_prewarming_saves_again_what_another_server_has_cleared(self):
        def case(fleet, a, b):
            text = "abc" * 320 + "?"
            fleet.save(a, text=text[:700])
            wait(lambda: fleet.clear(b), "the clear")
            fleet.prompts.clear()
            self.cached(a.server, text, "ann")
            prompt = fleet.save(a, text=text)
            with fleet.serve(fleet.direct) as reader:
                self.assertGreaterEqual(wait(lambda: fleet.tokens_at(reader, prompt), "the prewarmed KV"), 960)
        self.on_stores(case)

    def test_rule_7_later_sweeps_spare_new_kv_and_its_notes_also_after_a_restart(self):
        def case(fleet, a, b):
            fleet.save(b, "ann", "s")
            self.assertFalse(lose_a_write(fleet, a, "ann", "s", None))
            wait(lambda: not fleet.will_sweep_a_root(a), "one whole sweep")
            for salt in ("s", "new"):
                fleet.save(b, "ann", salt)
            fleet.restart(a, sleeps=True)
            self.assertTrue(fleet.release(a))
            fleet.settle()
            fleet.restart(a)  # Only the notes lead it to those salts.
            wait(lambda: fleet.clear(a), "the next clear")
        self.on_stores(case, REMOTE)

    def test_rule_7_only_a_whole_sweep_deletes_notes_because_their_kv_may_be_on_its_way(self):
        def case(fleet, a, b):
            def keys():
                return set(fleet.store.bucket.objects if hasattr(fleet.store, "bucket") else fleet.store.redis.data_keys())

            fleet.save(b, "ann", "s")
            notes = {key for key in keys() if key.startswith("owners/") or ":owns-" in key}
            self.assertTrue(notes)
            self.assertFalse(lose_a_write(fleet, a, "ann", "s", "s"))
            wait(lambda: not fleet.will_sweep_a_root(a), "one whole sweep")
            fleet.settle()
            self.assertLessEqual(notes, keys())
            wait(lambda: fleet.clear(a), "the next clear")
            self.assertFalse(notes & keys())
        self.on_stores(case, ["redis", "bucket"])

    def test_rule_7_a_server_that_recovers_repeats_no_sweep_of_another_on_its_disk(self):
        def case(fleet, a, b):
            fleet.save(b, "ann", "s")
            fleet.disturb(a, "cut")
            self.assertFalse(fleet.clear(a))
            a.server.process.send_signal(signal.SIGSTOP)
            os.waitpid(a.server.process.pid, os.WUNTRACED)
            fleet.release(a)
            b.kv, b.state, b.link = a.kv, a.state, a.link
            fleet.restart(b)
            wait(lambda: not fleet.clear_marks(b), "the other server's sweep")
            for salt in SALTS:
                fleet.save(b, "ann", salt)
            a.server.process.send_signal(signal.SIGCONT)
        self.on_stores(case, REMOTE)


if __name__ == "__main__":
    unittest.main()
