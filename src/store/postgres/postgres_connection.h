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
  using Values = std::initializer_list<std::variant<int64_t, std::string_view>>;
  using Rows = std::vector<std::vector<std::string>>;  // NULL is an empty string.

  explicit PostgresConnection(std::string url) : url_(std::move(url)) {}
  ~PostgresConnection() { Close(); }
  PostgresConnection(const PostgresConnection&) = delete;
  PostgresConnection& operator=(const PostgresConnection&) = delete;

  Status Open();  // After a failure, the caller must Close.
  void Close();
  bool is_open() const { return connection_ != nullptr; }
  // Whether a server accepts connections, though perhaps not this login.
  bool IsServerUp() const;

  // Runs one statement as one transaction.
  // kUnavailable: the connection broke. kDeadlineExceeded: the server is silent. In both cases the
  // statement may have been committed, and the caller must Close.
  // kResourceExhausted: the statement raised `configuration_limit_exceeded`.
  // REQUIRES: is_open(); string parameters and all result columns are `text` or `bytea`.
  StatusOr<Rows> Run(const char* sql, Values values = {});

 private:
  StatusOr<Rows> Receive();
  Status AwaitResult();

  const std::string url_;
  pg_conn* connection_ = nullptr;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_POSTGRES_CONNECTION_H_
