"""What the users of capacity.py send. `options` are that script's."""

import argparse
import concurrent.futures
import json
import pathlib
import random
import sys
import urllib.request
from typing import Any, ClassVar

import engines

# Common tokenizers have one token for each of these words.
WORDS = ["time", "year", "people", "way", "day", "thing", "world", "life", "hand", "part", "place", "work", "week", "case"]
TEMPLATE_TOKENS = 16  # What a chat template adds to a turn, at most.


def words(seed: int | str, count: int) -> str:
    return " ".join(random.Random(seed).choices(WORDS, k=count))


def rate_options(needed_rate: float) -> list[object]:
    """Without a rate of requests, AIPerf spins on a core. This one is high enough to delay nobody."""
    return ["--request-rate", max(20, 2 * needed_rate), "--arrival-pattern", "constant"]


def script_options(folder: pathlib.Path, chats: list[list[dict[str, Any]]]) -> list[object]:
    """Lets AIPerf play each of these chats once, and begin them in this order."""
    path = folder / "chats.jsonl"
    path.write_text("".join(json.dumps({"session_id": f"chat-{number}", "turns": turns}) + "\n" for number, turns in enumerate(chats)))
    return ["--input-file", path, "--custom-dataset-type", "multi_turn", "--dataset-sampling-strategy", "sequential",
            "--conversation-num", len(chats)]


class Workload:
    DEFAULTS: ClassVar[dict[str, float]] = {}  # It takes these options, and no other numbers.

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options

    def patience_s(self) -> float:
        """Then a turn ends as an error."""
        return float(4 * (self.options.ttft + self.options.answer / self.options.speed))

    def window(self) -> tuple[float, float] | None:
        """When the counted turns begin, in seconds after the first request. None means that all turns count."""
        return None

    def context_tokens(self) -> int:
        raise NotImplementedError

    def prepare(self, url: str, users: int) -> None:
        """Sends what the server has seen before the users arrive."""
        raise NotImplementedError

    def aiperf_options(self, folder: pathlib.Path, users: int, seed: int) -> list[object]:
        """The seed chooses the questions and the pauses."""
        raise NotImplementedError

    def system_prompt(self) -> str:
        return words(1, self.options.shared)

    def ask(self, url: str, system: str, question: str) -> None:
        body = {"model": self.options.model, "max_tokens": 8, "ignore_eos": True,
                "messages": [{"role": "system", "content": system}, {"role": "user", "content": question}]}
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {self.options.api_key}"}
        request = urllib.request.Request(f"{url}/v1/chat/completions", json.dumps(body).encode(), headers)
        try:
            urllib.request.urlopen(request, timeout=engines.PATIENCE_S).close()
        except OSError as error:
            if getattr(error, "code", 0) != 429:
                sys.exit(f"{url} does not answer a chat ({error}); check --url, MODEL and KVASIR_API_KEY")

    def pausing_options(self, users: int, ramp_s: float) -> list[object]:
        return ["--system-prompt", self.system_prompt(), "--concurrency", users, "--concurrency-ramp-duration", ramp_s,
                *rate_options(users / self.options.pause)]


class Chats(Workload):
    """Each user holds one short chat after the other. All chats fit in memory."""

    DEFAULTS: ClassVar = {"ttft": 3.0, "speed": 10.0, "shared": 600, "question": 40, "answer": 40, "turns": 6, "pause": 4.0,
                          "ramp": 20.0, "seconds": 60.0, "rounds": 1}

    def window(self) -> tuple[float, float]:
        return self.options.ramp, self.options.ramp + self.options.seconds

    def context_tokens(self) -> int:
        """Twice the longest chat, since the sizes of AIPerf's questions vary with the tokenizer."""
        options = self.options
        return int(options.shared + 2 * options.turns * (options.question + options.answer + TEMPLATE_TOKENS))

    def prepare(self, url: str, users: int) -> None:
        """Simultaneous requests put the shared prompt into each of llama-server's slots."""
        with concurrent.futures.ThreadPoolExecutor(users) as pool:
            list(pool.map(lambda number: self.ask(url, self.system_prompt(), str(number)), range(users)))

    def aiperf_options(self, folder: pathlib.Path, users: int, seed: int) -> list[object]:
        options, duration_s = self.options, self.window()[1]
        chats = users * (2 + int(duration_s / (options.pause * (options.turns - 1))))
        return [*self.pausing_options(users, options.ramp), "--isl", options.question, "--osl", options.answer,
                "--conversation-turn-mean", options.turns, "--conversation-turn-delay-mean", 1000 * options.pause,
                "--conversation-turn-delay-stddev", 250 * options.pause, "--num-dataset-entries", 2 * chats,
                "--random-seed", seed, "--benchmark-duration", duration_s, "--benchmark-grace-period", self.patience_s() + 5]


class Returning(Workload):
    """Each user comes back to a long history that the server has seen. Together, the histories exceed its KV memory."""

    DEFAULTS: ClassVar = {"ttft": 3.0, "speed": 10.0, "shared": 1000, "history": 2000, "question": 40, "answer": 100, "turns": 3,
                          "pause": 15.0, "kv_tokens": 11650, "rounds": 1}

    def context_tokens(self) -> int:
        """An answer's text can have more tokens than were generated, so it counts twice."""
        options = self.options
        return int(options.shared + options.history + options.turns * (options.question + 2 * options.answer + TEMPLATE_TOKENS))

    def history(self, user: int) -> str:
        return words(f"history {user}", self.options.history)

    def prepare(self, url: str, users: int) -> None:
        for user in range(users):
            self.ask(url, self.system_prompt(), self.history(user))

    def aiperf_options(self, folder: pathlib.Path, users: int, seed: int) -> list[object]:
        options, source = self.options, random.Random(seed)
        chats = []
        # In the order in which they left, each user would evict the next one's history.
        for user in source.sample(range(users), users):
            questions = [words(f"{seed} {user} {turn}", options.question) for turn in range(options.turns)]
            turns: list[dict[str, Any]] = [{"text": f"{self.history(user)} {questions[0]}"}]
            turns += [{"text": question, "delay": round(1000 * options.pause * source.uniform(0.5, 1.5))} for question in questions[1:]]
            chats.append([{**turn, "output_length": options.answer} for turn in turns])
        # The users arrive within one pause, so the load is even from the start.
        return [*self.pausing_options(users, options.pause), *script_options(folder, chats)]


class Summaries(Workload):
    """Each client sends one new text after the other, without a pause. No cache can help."""

    DEFAULTS: ClassVar = {"ttft": 3.0, "speed": 10.0, "question": 778, "answer": 73, "turns": 4, "rounds": 3}

    def patience_s(self) -> float:
        return engines.PATIENCE_S

    def context_tokens(self) -> int:
        return int(2 * (self.options.question + self.options.answer + TEMPLATE_TOKENS))

    def prepare(self, url: str, users: int) -> None:
        self.ask(url, "Be brief.", "Hello")  # A server's first request pays for its cold memory.

    def aiperf_options(self, folder: pathlib.Path, users: int, seed: int) -> list[object]:
        options = self.options
        chats = [[{"text": words(f"{seed} {number}", options.question), "output_length": options.answer}]
                 for number in range(users * options.turns)]
        return ["--concurrency", users, *rate_options(users), *script_options(folder, chats)]


WORKLOADS: dict[str, type[Workload]] = {"chats": Chats, "returning": Returning, "summaries": Summaries}
