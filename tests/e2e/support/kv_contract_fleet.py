"""Two servers with two keys on one store of KV, and the judging of their replies by the rules of docs/dev/ERASING.md.

The model knows only what clients were told. A new server without faults says what the store has.
If the two keys form a group, their prompts without a salt are chats with one system prompt.
"""

import contextlib
import dataclasses
import itertools
import os
import pathlib
import tempfile
import time

from cli_harness import wait_until
from server_harness import Server
from support.contract_fleet import KEYS, Member
from support.kv_contract_stores import let_lost_writes_expire
from support.route_harness import key

PROBE_KEY = "probe"  # It is never cleared.
PROMPT_TOKENS, WHOLE_TOKENS = 65, 64
SYSTEM, SHARED_TOKENS = "Answer in rhymes.", 32  # With the template's "system: " and "\nuser: ".
WAIT_LIMIT_S = int(os.environ.get("KVASIR_TEST_WAIT_S", 120))  # A planted bug makes some waits endless.


def wait(condition, what):
    return wait_until(lambda: condition() or time.sleep(0.2), what, WAIT_LIMIT_S)


@dataclasses.dataclass
class Prompt:
    text: str
    who: str
    salt: str
    writer: Member
    is_saved: bool  # Its reply had no not_saved, and no clear has covered it.
    may_arrive: bool  # A write of it may be on its way, of which only its writer can know.
    is_known: bool = True  # Its writer has not been killed in the middle of saving it.
    is_promised: bool = False
    is_erased: bool = False
    is_in_memory: bool = True  # Its writer may save it again when it stops.


class Fleet(contextlib.ExitStack):
    def __init__(self, models, store, has_group=False):
        super().__init__()
        self.models, self.store, self.has_group = models, store, has_group
        self.members, self.prompts, self.trace = [], [], []
        self.numbers = itertools.count()
        self.retains = None  # What each clear must report.

    def open(self):
        self.store.renew()
        self.key_file = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()), "keys")
        self.key_file.write_text("".join(f"'{who}'{' cache=team' * self.is_in_group(who, '')}\n" for who in (*KEYS, PROBE_KEY)))
        self.direct = self.enter_context(self.store.Link(self.store))
        for name in "AB":
            member = Member(name, self.enter_context(tempfile.TemporaryDirectory()), relays=None)
            member.link, member.faults = self.enter_context(self.store.Link(self.store)), set()
            member.kv = f"{self.store.shared_disk.folder if self.store.shared_disk else member.disk}/kv"
            member.state = f"{member.disk}/state"
            self.members.append(member)
            self.start(member)
            self.callback(lambda member=member: member.server.kill())
        return self.members

    def log(self, *words):
        self.trace.append(" ".join(map(str, words)))

    def is_in_group(self, who, salt):
        return self.has_group and who in KEYS and not salt

    def body_of(self, text, who, salt):
        if self.is_in_group(who, salt):
            return {"messages": [{"role": "system", "content": SYSTEM}, {"role": "user", "content": text}]}
        return {"prompt": text, "cache_salt": salt}

    def serve(self, link, *options, **variables):
        keys = ("--api-key-file", self.key_file)
        return Server(self.models["red"], *options, "--kv-memory", "32M", "--ctx", 1024, "--threads", 1, *keys, *link.options(),
                      env={**link.environment(), "KVASIR_STORE_WAIT_MS": "0" if link is not self.direct else "20000", **variables})

    def start(self, member, sleeps=False):
        """If it `sleeps`, it is the parent of two models that no request wakes."""
        disk = () if self.store.shared_disk else ("--kv-disk", member.kv)
        member.server = self.serve(member.link, *[self.models["blue"]] * sleeps, *disk, "--responses", f"{member.disk}/responses",
                                   XDG_STATE_HOME=member.state)
        member.link.process, member.sleeps, member.must_report_failure = member.server.process, sleeps, False
        if self.store.shared_disk:  # These faults belong to a process.
            member.faults.clear()

    def samples(self, member, name):
        lines = member.server.request("GET", "/metrics", headers=key(PROBE_KEY))[2].splitlines()
        return [float(line.split()[-1]) for line in lines if line.startswith(name + "{") and f'store="{self.store.kind}"' in line]

    def is_up(self, member):
        return all(self.samples(member, "kvasir_store_up"))

    def pending_count(self, member):
        return sum(self.samples(member, "kvasir_store_pending_clears"))

    @staticmethod
    def marks(member, kind):
        return {path for folder in (member.kv, f"{member.state}/kvasir/clears") for path in pathlib.Path(folder).glob(f"{kind}-*")}

    def clear_marks(self, member):
        return self.marks(member, "clear")

    def will_sweep_a_root(self, member):
        """A clear that only waits for lost writes has their names in its mark."""
        if self.store.shared_disk:
            return self.pending_count(member) > 0
        try:
            return not all(mark.stat().st_size for mark in self.clear_marks(member))
        except FileNotFoundError:
            return True

    def tokens_at(self, server, prompt):
        """Without the system prompt of a group, which any later chat saves again."""
        found = server.post("/v1/kv/find", self.body_of(prompt.text, prompt.who, prompt.salt), key(prompt.who))
        shared = SHARED_TOKENS if self.is_in_group(prompt.who, prompt.salt) else 0
        return max(0, found["cached_tokens"][self.store.kind] - shared)

    # Requests.

    def prewarm(self, member, who="ann", salt="", text=None):
        if member.sleeps:
            self.restart(member)
        may_be_swept = any(map(self.will_sweep_a_root, self.members))
        text = text or f"{next(self.numbers)} ".ljust(PROMPT_TOKENS, "x")
        body = self.body_of(text, who, salt)
        if self.is_in_group(who, salt):
            path, body = "/v1/responses", {"input": body["messages"], "store": False, "prompt_cache_options": {"prewarm": True}}
        else:
            path, body = "/v1/completions", {**body, "max_tokens": 0}
        reply = member.server.post(path, body, key(who))
        places = [place for place in reply.get("not_saved", []) if place["store"] == self.store.kind]
        self.log(member.name, "prewarms", text[:3], who, repr(salt), places)
        assert all(place["address"] and place["reason"] for place in places), "rule 6: a place has no address or reason"
        prompt = Prompt(text, who, salt, member, not places, bool(places) or "hold_write" in member.faults)
        prompt.is_saved &= not may_be_swept
        self.prompts.append(prompt)
        if "cut_writes" in member.faults:
            assert places, "rule 6: no write works, but the reply has no not_saved"
        if member.faults == {"cut_writes"} and who == PROBE_KEY:
            wait(lambda: not self.is_up(member), f"rule 4: the failure at {member.name}")
            member.must_report_failure = True
        return prompt

    def save(self, member, who="ann", salt="", text=None):
        """Prewarms prompts until one is saved. A server gives up on a store that has paused for a second."""
        return wait(lambda: (prompt := self.prewarm(member, who, salt, text)).is_saved and prompt, "a saved prompt")

    def clear(self, member, who="ann", salt=None):
        """Without a salt, it clears all. True if that was confirmed."""
        places = member.server.post("/v1/kv/clear", {"all_salts": True} if salt is None else {"cache_salt": salt}, key(who))["not_reached"]
        self.log(member.name, "clears", who, repr(salt), places)
        if self.retains and not any(place["will_retry"] for place in places):
            assert any(self.retains in place["reason"] for place in places), "rule 3: the clear hides what the store may retain"
        places = [place for place in places if not (self.retains and self.retains in place["reason"])]
        for prompt in self.prompts:
            is_own = prompt.who == who and salt in (None, prompt.salt)
            is_of_group = self.is_in_group(who, salt) and self.is_in_group(prompt.who, prompt.salt)
            if not is_own and not is_of_group:
                continue
            prompt.is_saved = False
            prompt.is_in_memory &= member is not prompt.writer
            if not prompt.may_arrive or (member is prompt.writer and prompt.is_known):
                prompt.is_erased |= not places
                prompt.is_promised |= all(place["will_retry"] for place in places)
        if "cut" in member.faults and not self.store.shared_disk:
            assert places, "rule 1: a store that is cut off has confirmed a clear"
            assert self.pending_count(member) > 0, "rule 2: the metric lacks a pending clear"
        return not places

    def check_health(self):
        for member in self.members:
            if member.must_report_failure:
                member.server.post("/v1/kv/find", {"prompt": f"{next(self.numbers)} ".ljust(PROMPT_TOKENS, "y")}, key(PROBE_KEY))
                assert not self.is_up(member), f"rule 4: {member.name} is healthy, but no write has succeeded"
                assert member.server.request("GET", "/health")[2]["stores"][self.store.kind] != "ok", "rule 4: /health is silent"

    def check_store(self):
        with self.serve(self.direct) as judge:
            for prompt in self.prompts:
                assert not (prompt.is_erased and self.tokens_at(judge, prompt)), f"rule 1: cleared KV has returned: {prompt}"
                if prompt.is_saved:  # A search omits a store that answers late.
                    tokens = wait(lambda prompt=prompt: self.tokens_at(judge, prompt), f"rule 6: the prewarmed KV: {prompt}")
                    assert tokens >= WHOLE_TOKENS, f"rule 6: prewarmed KV is missing: {prompt}"

    # Faults.

    def disturb(self, member, fault):
        """`fault` is a method of the member's link."""
        self.log(member.name, "has the fault", fault)
        if member.sleeps and self.store.shared_disk:
            return
        member.faults.add(fault)
        getattr(member.link, fault)()

    def release(self, member):
        """True if a write has arrived late."""
        member.faults.clear()
        member.must_report_failure = False
        self.log(member.name, "has its link again; a write arrives late:", was_late := member.link.release())
        return was_late

    def restart(self, member, kills=True, sleeps=False, time_passes=False):
        self.log(member.name, "is killed" if kills else "is stopped", f"{sleeps=} {time_passes=}")
        if not kills:
            member.server.terminate()
            member.server.process.wait()
        member.server.kill()
        for prompt in (each for each in self.prompts if each.writer is member):
            if prompt.is_in_memory and not kills:
                prompt.is_erased = prompt.is_promised = False
                prompt.may_arrive |= bool(member.faults)
            prompt.is_in_memory = False
            prompt.is_known &= not kills or prompt.is_saved or prompt.is_promised
        if time_passes:
            let_lost_writes_expire(self.marks(member, "late"))
        self.start(member, sleeps)

    def settle(self):
        """Ends all faults, and waits until every promise is kept."""
        for member in self.members:
            self.release(member)
        if any(prompt.is_erased for prompt in self.prompts):
            self.check_store()
        for member in self.members:
            def has_finished(member=member):
                if self.marks(member, "late"):
                    self.restart(member, sleeps=member.sleeps, time_passes=True)
                return self.pending_count(member) == 0 and not self.clear_marks(member)

            wait(has_finished, f"rule 2: the end of the clears at {member.name}")
        for prompt in self.prompts:
            prompt.is_erased |= prompt.is_promised
        self.check_store()
