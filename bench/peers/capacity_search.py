"""Decides which numbers of users capacity.py tries, and what its results say."""

import dataclasses
import math

GOOD_SHARE = 0.9
FIRST_COUNT = 4


@dataclasses.dataclass
class Point:
    """One round of one server with so many users."""

    users: int
    turns: int
    good_turns: int
    answered_turns: int = 0
    seconds: float = 60  # The time in which turns were counted.
    median_ttft_s: float = 0
    median_speed: float = 0
    cached_share: float = 0  # Of the answered prompts' tokens.
    tool_s: float = 0  # AIPerf's processor time while the turns were counted.
    peak_mib: float = 0  # 0 for a server that was not started here.


@dataclasses.dataclass
class Level:
    """All rounds of one server with so many users. Their turns are judged together."""

    users: int
    rounds: list[Point]

    @property
    def good_share(self) -> float:
        return sum(point.good_turns for point in self.rounds) / max(1, sum(point.turns for point in self.rounds))

    @property
    def is_served(self) -> bool:
        return self.good_share >= GOOD_SHARE

    @property
    def good_turns_a_minute(self) -> float:
        return 60 * sum(point.good_turns for point in self.rounds) / sum(point.seconds for point in self.rounds)


def levels_of(points: list[Point]) -> list[Level]:
    return [Level(users, [point for point in points if point.users == users]) for users in sorted({point.users for point in points})]


def bracket(points: list[Point]) -> tuple[Level | None, Level | None]:
    """The most users that were served, and the next higher number that was tried."""
    levels = levels_of(points)
    served = next((level for level in reversed(levels) if level.is_served), None)
    return served, next((level for level in levels if served is None or level.users > served.users), None)


def next_in_search(points: list[Point]) -> int | None:
    """Doubles the users until they are too many, and bisects until the limit is known within a quarter or one user."""
    served, beyond = bracket(points)
    if beyond is None:
        return 2 * served.users if served else FIRST_COUNT
    if served is None:
        return beyond.users // 2 or None
    if beyond.users > max(served.users + 1, 1.25 * served.users):
        return round(math.sqrt(served.users * beyond.users))
    return None


def next_in_list(counts: list[int], points: list[Point]) -> int | None:
    """A server drops out when it has failed twice in a row."""
    levels = levels_of(points)
    has_failed_twice = [level.is_served for level in levels[-2:]] == [False, False]
    return None if has_failed_twice or len(levels) == len(counts) else counts[len(levels)]


def next_repeat(rounds: int, points: list[Point]) -> int | None:
    """The two numbers around the limit take turns, until each has so many rounds."""
    open_levels = [level for level in bracket(points) if level and len(level.rounds) < rounds]
    return min(open_levels, key=lambda level: len(level.rounds)).users if open_levels else None


def next_counts(curves: dict[str, list[Point]], counts: list[int], rounds: int) -> dict[str, int]:
    """The servers that have a turn now, with their users. Without `counts`, it searches.

    Repeats wait until every limit is found, so that those of all servers lie close together in time.
    A repeat can move a limit, and then that server's search goes on.
    """
    searching = {name: users for name, points in curves.items()
                 if (users := next_in_list(counts, points) if counts else next_in_search(points))}
    return searching or {name: users for name, points in curves.items() if (users := next_repeat(rounds, points))}


def verdict(name: str, points: list[Point]) -> str:
    served, beyond = bracket(points)
    if served is None:
        fewest = min(point.users for point in points)
        return f"{name}: fewer than {fewest} users" if fewest > 1 else f"{name}: 0 users"
    misses = "".join(f", but not {level.users}" for level in levels_of(points) if level.users < served.users and not level.is_served)
    return f"{name}: {'' if beyond else 'at least '}{served.users} user{'' if served.users == 1 else 's'}{misses}"
