"""The contract of docs/dev/ERASING.md, with real processes and every store of responses.

    KVASIR_CONTRACT_SEEDS=1-40 KVASIR_CONTRACT_STORES=sqlite,pgbouncer tests/e2e/contract_test.py -k seeds

By default, each store runs one seed of its own.
A seed fixes the requests and faults, but not the timing of background work. A failure prints all that happened.
"""

import concurrent.futures
import contextlib
import http.client
import os
import random
import unittest

from cli_harness import wait_until
from support.contract_faults import use_private_mounts
from support.contract_fleet import KEYS, Fleet, wait
from support.contract_stores import STORES
from support.route_harness import FleetTest

FIRST_SEED, _, LAST_SEED = os.environ.get("KVASIR_CONTRACT_SEEDS", "").partition("-")
STEP_COUNT = 30
MAX_STATEMENTS = 6  # Of one request.
LARGE_BYTES = 1_200_000  # More than a full disk's reserve takes.
SALTS = ("", "s")


def setUpModule():
    use_private_mounts()


def send_any_request(fleet, draw):
    member, who, salt = draw.choice(fleet.members), draw.choice(KEYS), draw.choice(SALTS)
    recent = fleet.responses[-1 - draw.randrange(10) % len(fleet.responses)]
    draw.choices(*zip(
        (lambda: fleet.create(member, who, salt), 6),
        (lambda: fleet.create(member, who, salt, size=LARGE_BYTES * member.disk.is_faulty), 1),
        (lambda: fleet.create(member, previous=recent if recent.is_first else None), 2),
        (lambda: fleet.delete(member, recent), 3),
        (lambda: fleet.clear(member, who, salt), 1),
        (lambda: fleet.clear(member, who), 1), strict=True))[0]()


def cause_any_fault(fleet, draw):
    member = draw.choice(fleet.members)
    skip, is_likely, is_rare = draw.randrange(4), draw.random() < 0.6, draw.random() < 0.15
    draw.choices(*zip(
        (lambda: fleet.restart(member, kills=is_likely, read_only=is_rare), 4),
        (lambda: fleet.spoil_disk(member, fills=is_likely), 2),
        (lambda: fleet.spoil_store("fill" if is_likely else "refuse_writes"), 2),
        (lambda: fleet.hold(member, skip, is_silent=is_rare, isolates=is_likely), 5),
        (lambda: fleet.cut(member), 1),
        (lambda: fleet.release(member), 4),
        (fleet.kill_store, 1),
        (fleet.start_store, 1),
        (fleet.settle, 2), strict=True))[0]()


def clear_many(fleet, draw):
    member, who = draw.choice(fleet.members), draw.choice(KEYS)
    fleet.add_fillers(member, who)
    if draw.random() < 0.3:
        fleet.slow_down(member)
    else:
        cause_any_fault(fleet, draw)
    fleet.clear(member, who)
    fleet.restart(member, kills=draw.random() < 0.7)
    fleet.release(member)


def run_seed(fleet, seed):
    fleet.log("seed", seed)
    draw = random.Random(seed)
    for _ in range(STEP_COUNT):
        draw.choices([send_any_request, cause_any_fault, clear_many], [65, 33, 2])[0](fleet, draw)
        fleet.check(fleet.responses[-5:])
    fleet.check()


class ContractTest(FleetTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        names = os.environ.get("KVASIR_CONTRACT_STORES", ",".join(STORES)).split(",")
        cls.stores = {name: cls.enterClassContext(STORES[name]()) for name in names}

    def on_every_store(self, case, **labels):
        """Runs case(fleet, a, b) on all stores at once, because it mostly waits. In the end, all promises must be kept."""
        def run(store):
            with Fleet(self.models["red"], store) as fleet:
                try:
                    case(fleet, *fleet.open())
                    fleet.settle()
                    fleet.check()
                    self.assertEqual([place for place in fleet.unreached if not place["address"]], [])
                except Exception as error:
                    error.add_note("\n".join(fleet.trace))
                    raise

        with concurrent.futures.ThreadPoolExecutor(len(self.stores)) as pool:
            runs = {name: pool.submit(run, store) for name, store in self.stores.items()}
        for name, each in runs.items():
            with self.subTest(store=name, **labels):
                each.result()

    def test_seeds(self):
        if not FIRST_SEED:
            own_seeds = {store: seed for seed, store in enumerate(STORES.values(), 1)}
            self.on_every_store(lambda fleet, *_: run_seed(fleet, own_seeds[type(fleet.store)]))
            return
        for seed in range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1):
            self.on_every_store(lambda fleet, *_, seed=seed: run_seed(fleet, seed), seed=seed)

    def test_a_large_clear_that_was_promised_survives_a_kill(self):
        def clears_after_search(fleet, member):
            """While a store is still searched for older KV, the reply promises nothing, and asks for the clear again."""
            known = len(fleet.unreached)
            fleet.clear(member)
            return not any("still searching" in place["reason"] for place in fleet.unreached[known:])

        def case(fleet, a, b):
            fleet.add_fillers(b)
            fleet.slow_down(a)
            wait_until(lambda: clears_after_search(fleet, a), "the end of the search for older KV")
            self.assertTrue(fleet.filler.erasers, "the clear was neither confirmed nor promised")
            fleet.restart(a)
            fleet.release(a)
            fleet.create(b)
            fleet.check()
        self.on_every_store(case)

    def test_waiting_erasures_hide_their_responses_as_soon_as_the_store_is_back(self):
        def case(fleet, a, b):
            for restarts in (False, True):
                kept, deleted, _ = fleet.create(b, "ben"), fleet.create(b, "ben"), fleet.create(b)
                fleet.cut(a)
                fleet.delete(a, deleted)
                fleet.clear(a)
                fleet.create(b)
                if restarts:
                    fleet.spoil_store("refuse_writes")
                    fleet.release(a)
                    fleet.restart(a, read_only=True)
                else:
                    fleet.release(a)
                    wait_until(lambda kept=kept: fleet.read(a, kept) == 200, "the store")
                fleet.check()
                fleet.settle()
        self.on_every_store(case)

    def test_a_late_clear_overtakes_nothing(self):
        def case(fleet, a, b):
            for skip in range(MAX_STATEMENTS):
                fleet.create(b)
                fleet.hold(a, skip, isolates=False)
                fleet.clear(a, salt="")
                fleet.create(b)
                wait(lambda: fleet.clear(a, salt=""), "a confirmed clear")
                fleet.create(b)
                fleet.release(a)
                fleet.check(fleet.responses[-3:])
        self.on_every_store(case)

    def test_a_late_write_outlasts_neither_a_clear_nor_its_own_refusal(self):
        def case(fleet, a, b):
            for skip, clears in ((0, True), (1, True), (0, False), (1, False)):
                fleet.hold(a, skip, is_silent=skip == 0 and clears)
                if not clears:
                    fleet.spoil_disk(a, fills=False)  # So the response cannot wait there.
                fleet.create(a)
                if clears:
                    fleet.clear(b)
                fleet.release(a)
                fleet.check(fleet.responses[-1:])
                fleet.settle()
        self.on_every_store(case)

    def test_a_store_that_takes_no_writes_serves_nothing_that_is_to_be_erased(self):
        def case(fleet, a, b):
            for fault in ("fill", "refuse_writes"):
                stored = [fleet.create(b, who) for who in KEYS * 2]
                fleet.spoil_store(fault)
                for size in (LARGE_BYTES, *[0] * 8) if fault == "fill" else (0,):
                    fleet.create(a, size=size)
                for number in range(6 if fault == "fill" else 0):  # Tombstones take the last gaps.
                    fleet.clear(a, salt=f"unused{number}")
                for response in stored[2:]:
                    fleet.delete(a, response)
                fleet.check(stored)
                fleet.clear(a)
                if fault == "fill":
                    wait(lambda stored=stored: fleet.read(a, stored[1]) == 200, "a read")
                fleet.check(stored)
                fleet.settle()
        self.on_every_store(case)

    def test_a_clear_behind_blocked_writes_promises_only_what_it_has_saved(self):
        def case(fleet, a, b):
            def create():
                with contextlib.suppress(OSError, http.client.HTTPException):
                    a.server.post("/v1/responses", {"input": "Hi", "max_output_tokens": 1}, {"Authorization": "Bearer ann"})

            kept, cleared = fleet.create(b, "ben"), fleet.create(b)
            fleet.spoil_store("block_writes")
            with concurrent.futures.ThreadPoolExecutor(4) as pool:
                next(concurrent.futures.as_completed([pool.submit(create) for _ in range(4)]))
                fleet.clear(a)
                wait(lambda: fleet.read(a, kept) == 200, "a read")
                fleet.read(a, cleared)
                a.server.process.kill()
            fleet.repair()
            fleet.restart(a)
            fleet.check()
        self.on_every_store(case)


if __name__ == "__main__":
    unittest.main()
