"""Two servers with two keys on one store: their clients' requests, their faults, and the judging of every reply."""

import contextlib
import time

from cli_harness import clean_environment, wait_until
from server_harness import Server
from support.contract_faults import Disk, Relay, Trap, refuse_writes
from support.contract_model import Response
from support.route_harness import key

KEYS = ("ann", "ben")


def wait(condition, what):
    """As wait_until, with fewer requests."""
    return wait_until(lambda: condition() or time.sleep(0.2), what)


class Member:
    """A server, with what outlasts its restarts."""

    def __init__(self, name, disk, relays):
        self.name, self.disk, self.relays = name, disk, relays
        self.server = None
        self.began_read_only = False
        self.may_lack_store = False  # Since the fleet has last settled.
        self.must_report_failure = False

    def can_note(self):
        return not self.disk.is_faulty and not self.began_read_only


class Fleet(contextlib.ExitStack):
    def __init__(self, model, store):
        super().__init__()
        self.model, self.store = model, store
        self.members, self.responses, self.unreached, self.trace = [], [], [], []
        self.store_is_down = self.store_refuses = False
        self.filler = None  # The response that the store's fillers copy.

    def open(self):
        self.store.renew()
        for name in "AB":
            relays = [self.enter_context(Relay(port)) for port in self.store.ports]
            self.members.append(Member(name, self.store.shared_disk or self.enter_context(Disk()), relays))
        self.callback(self.repair)
        for member in self.members:
            self.start(member)
            self.callback(lambda member=member: member.server.kill())
        self.settle()
        return self.members

    def log(self, *words):
        line = " ".join(map(str, words))
        if self.trace[-1:] != [line]:
            self.trace.append(line)

    def start(self, member):
        member.server = Server(self.model, "--kv-memory", "32M", "--ctx", 1024, "--threads", 1, "--store-wait-ms", 0,
                               "--kv-disk", f"{member.disk.folder}/kv", "--api-key", KEYS[0], "--api-key", KEYS[1],
                               *self.store.option([relay.port for relay in member.relays]),
                               env=clean_environment(XDG_STATE_HOME=f"{member.disk.folder}/state"))

    # Requests.

    def judge(self, member, response, status):
        broken = response.broken_by(member.name, status)
        assert not broken, f"{broken}: {status} from {member.name} for {response}"

    def create(self, member, who="ann", salt="", previous=None, size=0):
        """Returns the response if it was stored."""
        if previous:
            who, salt = previous.who, previous.salt
        body = {"input": "Hi", "max_output_tokens": 1, "cache_salt": salt, "metadata": {"a": "x" * size},
                "previous_response_id": previous and previous.id}
        status, _, reply = member.server.request("POST", "/v1/responses", body, key(who))
        self.log(member.name, "create", who, repr(salt), status, *([reply["id"], reply["store"]] if status == 200 else []))
        if previous:
            self.judge(member, previous, 404 if status == 400 else status)
        if previous and status != 200:
            return None
        assert status == 200, reply
        response = Response(reply["id"], who, salt, not previous)
        if not reply["store"] and member.may_lack_store:  # Its statement may be on its way.
            response.promise_erasure(member.name, member.can_note())
        elif not reply["store"]:
            response.confirm_erasure(member.name)
        member.must_report_failure |= self.store_refuses
        self.responses.append(response)
        return response if reply["store"] else None

    def ask(self, member, method, response, who=None):
        path = f"/v1/responses/{response.id}?cache_salt={response.salt}"
        return member.server.request(method, path, headers=key(who or response.who))[0]

    def read(self, member, response):
        status = self.ask(member, "GET", response)
        self.judge(member, response, status)
        return status

    def delete(self, member, response):
        status = self.ask(member, "DELETE", response)
        self.log(member.name, "delete", response.id, status)
        self.judge(member, response, status)
        if status == 200:
            response.confirm_erasure(member.name)
        elif status == 503:
            response.promise_erasure(member.name, member.can_note())

    def clear(self, member, who="ann", salt=None):
        """Without a salt, it clears all. True if that was confirmed."""
        covered = [each for each in self.responses if each.who == who and salt in (None, each.salt)]
        places = member.server.post("/v1/kv/clear", {"all_salts": True} if salt is None else {"cache_salt": salt}, key(who))["not_reached"]
        self.log(member.name, "clear", who, repr(salt), places)
        for response in covered:
            response.may_be_erased = True
            if not places:
                response.confirm_erasure(member.name)
            elif all(place["will_retry"] for place in places):
                response.promise_erasure(member.name, not member.began_read_only)
        self.unreached += places
        return not places

    def is_up(self, member):
        return "\nkvasir_responses_up 1\n" in member.server.request("GET", "/metrics", headers=key(KEYS[0]))[2]

    def check(self, responses=None):
        for member in self.members:
            for response in self.responses if responses is None else responses:
                self.read(member, response)
            for response in self.responses[-1:]:
                stranger = KEYS[1 - KEYS.index(response.who)]
                assert self.ask(member, "GET", response, stranger) in (404, 503), "another key reads a response"
            assert not (member.must_report_failure and self.is_up(member)), f"{member.name} is healthy, but no write has succeeded"

    # Faults.

    def disturb(self, *words, cuts_off=()):
        self.log(*words)
        for member in cuts_off:
            member.may_lack_store = True

    def restart(self, member, kills=True, read_only=False):
        self.disturb(member.name, "is killed" if kills else "is stopped", "and starts on a read-only disk" * read_only)
        if not kills:
            member.server.terminate()
            member.server.process.wait()
        member.server.kill()
        for response in self.responses:
            response.note_restart(member.name)
        member.must_report_failure = False
        member.began_read_only |= read_only and not self.store.shared_disk
        if member.began_read_only and read_only:
            member.disk.make_read_only()
        elif not member.disk.is_faulty:
            member.began_read_only = False
        self.start(member)
        if self.store_refuses and self.store.shared_disk:
            refuse_writes(member.server.process, True)

    def spoil_disk(self, member, fills):
        self.disturb(member.name, "has a full disk" if fills else "has a disk that refuses writes")
        member.disk.is_faulty = True
        if fills:
            member.disk.fill()
        else:
            refuse_writes(member.server.process, True)

    def cut(self, member):
        self.disturb(member.name, "is cut off", cuts_off=[member])
        for relay in member.relays:
            relay.cut()

    def slow_down(self, member):
        """A large clear then takes longer than its client waits."""
        self.disturb(member.name, "has a slow link", cuts_off=[member])
        for relay in member.relays:
            relay.stall_s = 0.5

    def hold(self, member, skip, is_silent=False, isolates=True):
        self.disturb(member.name, f"will have statement {skip} held; {is_silent=} {isolates=}", cuts_off=[member])
        for relay in member.relays:
            relay.trap = relay.trap or Trap(skip, is_silent, isolates)

    def release(self, member):
        """True if a statement was held."""
        held = [relay.release() for relay in member.relays]
        self.log(member.name, "has its link again; statements that arrive late:", sum(held))
        return any(held)

    def spoil_store(self, fault):
        """`fault` is a method of the store: fill, refuse_writes or block_writes."""
        if self.store_is_down:
            return
        self.disturb("the store:", fault, cuts_off=self.members if fault == "block_writes" else ())
        getattr(self.store, fault)()
        if fault == "refuse_writes":
            self.store_refuses = True
            for member in self.members if self.store.shared_disk else ():
                self.spoil_disk(member, fills=False)

    def kill_store(self):
        if not self.store_is_down and not self.store.shared_disk:
            self.disturb("the store is killed", cuts_off=self.members)
            self.store.kill()
            self.store_is_down = True

    def start_store(self):
        if self.store_is_down:
            self.log("the store starts")
            self.store.start()
            self.store_is_down = False
            self.end_refusal()

    def end_refusal(self):
        self.store_refuses = False
        for member in self.members:
            member.must_report_failure = False

    def repair(self):
        self.start_store()
        self.store.repair()
        self.end_refusal()
        for member in self.members:
            self.release(member)
            member.disk.repair()
            if member.server:
                refuse_writes(member.server.process, False)

    def add_fillers(self, member, who="ann"):
        """Makes the key's next clear large, with real responses before and behind the rest."""
        self.settle()
        self.filler = wait(lambda: self.create(member, who), "a stored response")
        self.store.add_fillers()
        self.log("fillers for", who)
        self.create(member, who)

    def settle(self):
        """Ends all faults, and waits until every promise is kept."""
        self.repair()
        self.log("all faults end")
        if self.filler:  # This comes first, because reads would repair what the sweep has missed.
            wait(lambda: self.filler.erasers or self.clear(self.members[0], self.filler.who), "a clear")
            wait(lambda: self.store.filler_count() == 0, "the deletion of all that a large clear covers")
            self.filler = None
        for response in self.responses:
            # A server that knows more is asked last, so that its read cannot deliver anything.
            for member in sorted(self.members, key=lambda each: each.name in response.erasers):
                wait(lambda: self.read(member, response) in response.final_statuses(),  # noqa: B023
                     f"the final status from {member.name} for {response}")
        for member in self.members:
            wait(lambda: self.create(member, "ben", "probe") and self.is_up(member), f"the health of {member.name}")  # noqa: B023
            member.may_lack_store = False
