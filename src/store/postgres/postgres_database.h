// PostgresDatabase: access to the tables of stored responses, over a connection that may break. It
// reconnects, creates or migrates the tables, reads the database's clock, and remembers what is
// failing.
//
// Invariant: once it has seen the tables, it never creates them again. If they are missing later,
//            an operator may be restoring a backup.
// Thread:    one at a time; calls wait for the network.
#ifndef KVASIR_STORE_POSTGRES_POSTGRES_DATABASE_H_
#define KVASIR_STORE_POSTGRES_POSTGRES_DATABASE_H_

#include <string>
#include <utility>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "store/postgres/postgres_connection.h"

namespace kvasir {

class PostgresDatabase {
 public:
  using Rows = PostgresConnection::Rows;
  using Values = PostgresConnection::Values;
  using Limits = PostgresConnection::Limits;

  // `address` is from PostgresAddress, and begins each error message.
  PostgresDatabase(std::string url, std::string address)
      : address_(std::move(address)), connection_(std::move(url)) {}

  // Connects, and creates or migrates the tables. Fails for a wrong login, database, setting,
  // privilege or schema version. An outage is no error, and shows only in problem().
  Status CheckAccess();

  // For a statement that does no harm if it runs twice or late, such as a read. If the connection
  // is broken or the statement fails unexpectedly, it tries once more on a new connection. After a
  // failure, further calls fail at once for up to 2 s.
  StatusOr<Rows> Query(const char* sql, Values values = {},
                       Limits limits = PostgresConnection::kUsualLimits);
  // Sends the statement once. Its errors are those of PostgresConnection::Run.
  StatusOr<Rows> Write(const char* sql, Values values,
                       Limits limits = PostgresConnection::kUsualLimits);
  // Converts a `moment` of this machine's steady clock into the database's Unix time. It reads the
  // database's clock `tries` times, at least once. The result is never too early, and too late by
  // at most the shortest of those round trips.
  StatusOr<TimeUs> DatabaseTimeAt(TimeUs moment, int tries);

  // A response was stored. Only that ends a failure of writes, since other statements also work on
  // a full disk.
  void NoteStored() { write_problem_.clear(); }
  // A response was not stored. This counts as a failure of writes even if no Write was sent.
  void NoteNotStored(const Status& status) { write_problem_ = MessageOf(status); }
  // Whether a write has failed since the last NoteStored. Write still sends its statements.
  bool refuses_writes() const { return !write_problem_.empty(); }
  // Why the database cannot be reached or written; empty if it works.
  const std::string& problem() const { return problem_.empty() ? write_problem_ : problem_; }
  bool is_new() const { return is_new_; }  // This object has found no tables, and created them.
  void EndPause() { pause_.Reset(); }      // Lets the next Query try at once, even after a failure.

 private:
  Status PrepareTables();
  Status InstallSchema();
  // Puts the address before the message, and also copies the result into `problem`.
  Status Fail(const Status& status, std::string* problem);

  const std::string address_;
  PostgresConnection connection_;
  bool may_create_ = true;  // False once it has seen the tables.
  bool is_new_ = false;
  // After a failure to reach the database, requests fail at once for a while.
  GrowingPause pause_{100'000, 2'000'000};
  std::string problem_;  // Why the last Query or CheckAccess has failed.
  std::string write_problem_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_POSTGRES_DATABASE_H_
