"""The stores of contract_test.py, each with the same faults.

    option(ports)     the options of a server that reaches the store through these ports
    fill()            leaves it no room
    refuse_writes()   makes it read-only
    block_writes()    makes writes wait, as a lock does
    repair()          ends these three faults
    kill(), start()
    add_fillers()     copies the latest response FILLER_COUNT times, under other names
    filler_count()    how many of those are left
"""

import contextlib
import itertools
import os
import sqlite3

from cli_harness import wait_until
from support.contract_faults import Disk
from support.postgres_harness import Postgres

FILLER, FILLER_COUNT = "f111e700", 4000  # How their names begin.


class Store(contextlib.ExitStack):
    ports = ()
    shared_disk = None  # If set, the servers have no disks of their own.

    def renew(self):
        """Makes it empty, for the next case."""
        self.close()
        self.open()


class SqliteStore(Store):
    """Both servers have the same --kv-disk. Its writes are refused at their processes."""

    def __init__(self):
        super().__init__()
        self.disks, self.files, self.locks = [], [], []

    def sql(self, statement):
        results = []
        for file in self.files:
            with contextlib.closing(sqlite3.connect(file, timeout=60)) as database, database:
                results += database.execute(statement).fetchall()
        return results

    def fill(self):
        for disk in self.disks:
            disk.fill()

    def block_writes(self):
        if not self.locks:
            self.locks = [sqlite3.connect(file, timeout=60, isolation_level=None) for file in self.files]
            for lock in self.locks:
                lock.execute("BEGIN IMMEDIATE")
        for disk in self.disks:
            disk.is_faulty = True

    def repair(self):
        while self.locks:
            self.locks.pop().close()
        for disk in self.disks:
            disk.repair()

    def add_fillers(self):
        self.sql(f"WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers LIMIT {FILLER_COUNT}) "
                 f"INSERT INTO records SELECT NULL, CAST('{FILLER}' || lower(hex(randomblob(12))) AS BLOB), scope, owner, account, "
                 "stamp, expires_at, 0, 513, outbox, model, x'50' "
                 "FROM numbers, (SELECT * FROM records WHERE NOT is_tombstone ORDER BY stamp DESC LIMIT 1)")

    def filler_count(self):
        return sum(row[0] for row in self.sql(f"SELECT count(*) FROM records WHERE CAST(name AS TEXT) LIKE '{FILLER}%'"))

    def open(self):
        self.shared_disk = self.enter_context(Disk())
        self.disks, self.files = [self.shared_disk], [f"{self.shared_disk.folder}/kv/responses.db"]

    def option(self, _):
        return ()

    def refuse_writes(self):
        pass

    kill = start = refuse_writes


class PostgresStore(Store):
    """Each case has a new database, in a tablespace that can fill up."""

    def __init__(self):
        super().__init__()
        self.postgres = self.database = None
        self.lock = contextlib.ExitStack()
        self.names = (f"db{number}" for number in itertools.count())

    def renew(self):
        if self.postgres is None:
            self.open()
        else:
            self.postgres.sql("postgres", f"DROP DATABASE {self.database} WITH (FORCE)")
        self.database = next(self.names)
        self.postgres.sql("postgres", f"CREATE DATABASE {self.database} OWNER kvasir TABLESPACE small")

    def open(self):
        self.disk = self.enter_context(Disk("96M"))
        self.postgres = self.enter_context(Postgres())
        self.ports = [self.postgres.port]
        os.chown(self.disk.folder, os.stat(self.postgres.folder).st_uid, -1)
        self.postgres.sql("postgres", f"CREATE TABLESPACE small LOCATION '{self.disk.folder}'")

    def option(self, ports):
        return "--responses", self.postgres.url(self.database, port=ports[0]) + "?sslmode=disable"

    def set_read_only(self, value):
        if self.postgres.sql("postgres", "SHOW default_transaction_read_only") != value:
            self.postgres.sql("postgres", f"ALTER SYSTEM SET default_transaction_read_only = {value}")
            self.postgres.sql("postgres", "SELECT pg_reload_conf()")
            wait_until(lambda: self.postgres.sql("postgres", "SHOW default_transaction_read_only") == value, "the new setting")

    def fill(self):
        self.disk.fill()

    def refuse_writes(self):
        self.set_read_only("on")

    def block_writes(self):
        self.lock.enter_context(self.postgres.transaction(self.database, "LOCK kvasir_responses IN EXCLUSIVE MODE"))

    def repair(self):
        self.lock.close()
        self.disk.repair()
        self.set_read_only("off")

    def kill(self):
        self.postgres.kill()

    def start(self):
        self.disk.repair()  # Recovery needs room.
        self.postgres.start()

    def add_fillers(self):
        self.postgres.sql(self.database, "INSERT INTO kvasir_responses SELECT copy.* "
                          "FROM (SELECT r FROM kvasir_responses r WHERE sealed IS NOT NULL ORDER BY stamp DESC LIMIT 1) latest, "
                          f"generate_series(1, {FILLER_COUNT}) n, jsonb_populate_record(r, jsonb_build_object("
                          f"'name', '{FILLER}' || lpad(n::text, 24, '0'), 'sealed', 'P')) copy")

    def filler_count(self):
        return int(self.postgres.sql(self.database, f"SELECT count(*) FROM kvasir_responses WHERE name LIKE '{FILLER}%'"))


class PooledStore(PostgresStore):
    """PostgreSQL behind PgBouncer in transaction mode."""

    def open(self):
        super().open()
        self.ports = [self.enter_context(self.postgres.pooler())]


STORES = {"sqlite": SqliteStore, "postgres": PostgresStore, "pgbouncer": PooledStore}
