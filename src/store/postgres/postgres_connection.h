// PostgresConnection: runs single SQL statements through libpq, and never waits without a limit.
//
// Invariant: no address or error message contains a password.
// Thread:    one at a time; calls wait for the network.
#ifndef KVASIR_STORE_POSTGRES_POSTGRES_CONNECTION_H_
#define KVASIR_STORE_POSTGRES_POSTGRES_CONNECTION_H_

#include <cstdint>
#include <initializer_list>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "base/status.h"

struct pg_conn;

namespace kvasir {

bool IsPostgresUrl(std::string_view text);

// Checks a URL, and returns its hosts and database in a form that can be shown.
StatusOr<std::string> PostgresAddress(const std::string& url);

class PostgresConnection {
 public:
  // The values of a statement's parameters $1, $2 and so on.
  using Values = std::initializer_list<std::variant<int64_t, std::string_view>>;
  using Rows = std::vector<std::vector<std::string>>;  // NULL is an empty string.

  explicit PostgresConnection(std::string url) : url_(std::move(url)) {}
  ~PostgresConnection() { Close(); }
  PostgresConnection(const PostgresConnection&) = delete;
  PostgresConnection& operator=(const PostgresConnection&) = delete;

  // How long a statement may take, and wait for each lock; 0 sets no limit. The database gives up
  // before this side does, so abandoned statements do not pile up behind a lock.
  struct Limits {
    int64_t statement_ms;
    int64_t lock_ms;
    int64_t silence_ms;  // How long this side waits while nothing arrives.
  };
  static constexpr Limits kUsualLimits = {.statement_ms = 4'500, .lock_ms = 0, .silence_ms = 5'000};

  Status Open();  // After a failure, the caller must Close.
  void Close();
  bool is_open() const { return connection_ != nullptr; }
  // Whether Open has failed for a wrong login, database or setting, and not for an outage.
  // It may connect once more. REQUIRES: Open has just failed.
  bool IsMisconfigured();

  // Runs one statement as one transaction. It changes no setting of the session, so it also works
  // through a connection pooler. The errors are:
  //
  //   kUnavailable        the connection broke
  //   kDeadlineExceeded   the server is silent
  //   kAborted            the statement has reached one of `limits`
  //   kResourceExhausted  it raised `configuration_limit_exceeded`, by which Kvasir's SQL functions
  //                       refuse a response
  //   kPermissionDenied   the role lacks a privilege, or a schema
  //
  // After the first two, the statement may have been committed, and the caller must Close. After
  // any other error, it had no effect.
  // REQUIRES: is_open(); string parameters and all result columns are `text` or `bytea`.
  StatusOr<Rows> Run(const char* sql, Values values = {}, Limits limits = kUsualLimits);

 private:
  bool Send(const char* sql, Values values);
  StatusOr<Rows> Receive(int64_t silence_ms);
  Status AwaitResult(int64_t silence_ms);

  const std::string url_;
  pg_conn* connection_ = nullptr;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_POSTGRES_CONNECTION_H_
