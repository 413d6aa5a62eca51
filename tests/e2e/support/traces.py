"""A small trace, and the hits that LRU has in it."""

import random


def small_trace(seed=5, count=400):
    """Requests that share beginnings, as lists of block ids; an id stands for a whole prefix."""
    rng = random.Random(seed)
    ids = {}
    requests = []
    for _ in range(count):
        path = []
        if requests and rng.random() < 0.7:
            path = rng.choice(requests[:5] if rng.random() < 0.4 else requests)
            path = path[:rng.randrange(len(path) + 1)]
        for _ in range(rng.randrange(1, 8)):
            path = path + [(path[-1] if path else -1, rng.randrange(9))]
            path[-1] = ids.setdefault(tuple(path), len(ids))
        requests.append(path)
    return requests


def lru(requests, capacity):
    """Hits and compute saved, by definition."""
    cache = {}  # id -> (last use, id before)
    clock = hits = references = 0
    saved = cost = 0.0
    for path in requests:
        references += len(path)
        cost += sum(1 + depth / 48 for depth in range(len(path)))
        found = 0
        while found < len(path) and path[found] in cache:
            found += 1
        hits += found
        saved += sum(1 + depth / 48 for depth in range(found))
        end = found
        while end < len(path):
            if len(cache) == capacity:
                parents = {before for _, before in cache.values()}
                leaves = [b for b in cache if b not in parents and b not in path[:end]]
                if not leaves:
                    break
                del cache[min(leaves, key=lambda b: cache[b][0])]
            cache[path[end]] = (0, path[end - 1] if end else None)
            end += 1
        for depth in range(end - 1, -1, -1):
            clock += 1
            cache[path[depth]] = (clock, cache[path[depth]][1])
    return hits / references, saved / cost
