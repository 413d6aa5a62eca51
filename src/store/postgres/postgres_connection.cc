#include "store/postgres/postgres_connection.h"

#include <libpq-fe.h>
#include <poll.h>

#include <algorithm>
#include <array>
#include <cctype>
#include <cstdlib>
#include <map>
#include <memory>
#include <utility>

#include "io/url.h"

namespace kvasir {
namespace {

constexpr std::array<std::pair<const char*, const char*>, 7> kPostgresAddressVariables = {
    {{"host", "PGHOST"},
     {"hostaddr", "PGHOSTADDR"},
     {"port", "PGPORT"},
     {"dbname", "PGDATABASE"},
     {"user", "PGUSER"},
     {"service", "PGSERVICE"},
     {"options", "PGOPTIONS"}}};

// libpq has no code for a failed connection, so its message must tell.
constexpr auto kPostgresMistakes = std::to_array<std::string_view>(
    {// PostgreSQL's SQLSTATE: the login, the database, a privilege, or a setting in `options`.
     ":  28", ":  3D000", ":  42", ":  22023", ":  55P02",
     // PgBouncer, which has one SQLSTATE for all errors.
     "authentication failed", "no such user", "no such database", "does not exist",
     "login rejected", "unsupported startup parameter", "SSL required",
     // libpq itself.
     "no password supplied", "certificate", "private key", "does not support SSL",
     "channel binding", "invalid integer value", "invalid port number"});

// Calls a function of libpq with the URL and with defaults, which the URL and the variables override.
// A standby is never chosen by default, because it may lack a response that was acknowledged.
template <typename Function>
auto WithPostgresSettings(Function function, const std::string& url) {
  const auto unless_set = [](const char* variable, const char* value) {
    return std::getenv(variable) == nullptr ? value : nullptr;
  };
  const std::array<const char*, 5> names = {"fallback_application_name", "connect_timeout",
                                            "target_session_attrs", "dbname", nullptr};
  const std::array<const char*, 5> values = {"kvasir", unless_set("PGCONNECT_TIMEOUT", "4"),
                                             unless_set("PGTARGETSESSIONATTRS", "read-write"),
                                             url.c_str(), nullptr};
  return function(names.data(), values.data(), /*expand_dbname=*/1);
}

// libpq's messages have several indented lines.
Status PostgresError(StatusCode code, std::string_view message) {
  std::string line;
  for (const char c : message) {
    const bool is_space = std::isspace(static_cast<unsigned char>(c)) != 0;
    if (!is_space || !line.ends_with(' ')) line += is_space ? ' ' : c;
  }
  if (line.ends_with(' ')) line.pop_back();
  return MakeStatus(code, line);
}

Status BrokenConnection(const PGconn* connection) {
  return PostgresError(StatusCode::kUnavailable, PQerrorMessage(connection));
}

// Only the primary message is shown, because the details may quote a row.
Status StatusOfResult(const PGresult* result, const PGconn* connection) {
  if (PQresultStatus(result) != PGRES_FATAL_ERROR) return OkStatus();
  const char* const state = PQresultErrorField(result, PG_DIAG_SQLSTATE);
  const char* const message = PQresultErrorField(result, PG_DIAG_MESSAGE_PRIMARY);
  if (state == nullptr || message == nullptr) return BrokenConnection(connection);
  const std::string_view code = state;
  using enum StatusCode;
  return PostgresError(code.starts_with("57P") || code.starts_with("08") ? kUnavailable
                       : code == "57014" || code == "55P03"              ? kAborted
                       : code == "53400"                                 ? kResourceExhausted
                       : code == "42501" || code == "3F000"              ? kPermissionDenied
                                                                         : kInternal,
                       message);
}

}  // namespace

bool IsPostgresUrl(std::string_view text) {
  return SchemeOf(text) == "postgresql" || SchemeOf(text) == "postgres";
}

StatusOr<std::string> PostgresAddress(const std::string& url) {
  // libpq's own error is not asked for, because it quotes the URL.
  PQconninfoOption* const options = PQconninfoParse(url.c_str(), nullptr);
  const bool parsed = options != nullptr;
  std::map<std::string, std::string> parts;
  for (const PQconninfoOption* each = options; parsed && each->keyword != nullptr; ++each) {
    if (each->val != nullptr) parts[each->keyword] = each->val;
  }
  PQconninfoFree(options);
  // A password that is not encoded spills into the other parts, which error messages show.
  if (!parsed || (parts["host"] + parts["dbname"]).find_first_of("@=") != std::string::npos ||
      parts["user"].find('?') != std::string::npos ||
      parts["port"].find_first_not_of("0123456789,") != std::string::npos) {
    return InvalidArgument(
        "the URL is not of the form postgresql://USER:PASSWORD@HOST:PORT/DATABASE?NAME=VALUE, or "
        "has a parameter that libpq does not know; in a password, write @ as %40, / as %2F and % "
        "as %25");
  }
  // Waiting erasures are filed under the address, so it must tell databases apart.
  for (const auto& [name, variable] : kPostgresAddressVariables) {
    const char* const value = std::getenv(variable);
    if (value != nullptr && parts[name].empty()) parts[name] = value;
  }
  std::string query;
  for (const char* name : {"hostaddr", "service", "options"}) {
    if (!parts[name].empty())
      query += fmt::format("{}{}={}", query.empty() ? '?' : '&', name, parts[name]);
  }
  return fmt::format("postgresql://{}{}{}/{}{}", parts["host"], parts["port"].empty() ? "" : ":",
                     parts["port"], parts[parts["dbname"].empty() ? "user" : "dbname"], query);
}

Status PostgresConnection::Open() {
  Close();
  connection_ = WithPostgresSettings(PQconnectdbParams, url_);
  if (PQstatus(connection_) != CONNECTION_OK || PQsetnonblocking(connection_, 1) != 0)
    return BrokenConnection(connection_);
  PQsetNoticeProcessor(
      connection_, [](void*, const char*) {}, nullptr);
  return PQenterPipelineMode(connection_) == 1 ? OkStatus() : BrokenConnection(connection_);
}

void PostgresConnection::Close() { PQfinish(std::exchange(connection_, nullptr)); }

bool PostgresConnection::IsMisconfigured() {
  const auto says = [this](std::string_view part) {
    return std::string_view(PQerrorMessage(connection_)).find(part) != std::string_view::npos;
  };
  if (says("timeout expired")) return false;
  // libpq makes no attempt with an invalid setting.
  if (WithPostgresSettings(PQpingParams, url_) == PQPING_NO_ATTEMPT) return true;
  PQsetErrorVerbosity(connection_, PQERRORS_VERBOSE);  // Adds the SQLSTATE, in any language.
  PQreset(connection_);
  // With `sslmode=prefer`, one attempt may be refused, while the other finds no free connection.
  return !says(":  53300") && std::ranges::any_of(kPostgresMistakes, says);
}

// The statements of a pipeline form one transaction, and take one round trip.
StatusOr<PostgresConnection::Rows> PostgresConnection::Run(const char* sql, Values values,
                                                           Limits limits) {
  const bool is_sent = Send("SET transaction_isolation = 'read committed'", {}) &&
                       Send(
                           "SELECT WHERE set_config('statement_timeout', $1, true) || "
                           "set_config('lock_timeout', $2, true) IS NULL",
                           {limits.statement_ms, limits.lock_ms}) &&
                       Send(sql, values) && PQpipelineSync(connection_) == 1;
  return is_sent ? Receive(limits.silence_ms) : BrokenConnection(connection_);
}

bool PostgresConnection::Send(const char* sql, Values values) {
  std::vector<std::string> digits(values.size());
  std::vector<const char*> starts;
  std::vector<int> sizes, is_binary;
  for (const auto& value : values) {
    const auto* const number = std::get_if<int64_t>(&value);
    if (number != nullptr) digits[starts.size()] = std::to_string(*number);
    const std::string_view bytes =
        number != nullptr ? digits[starts.size()] : std::get<std::string_view>(value);
    starts.push_back(bytes.empty() ? "" : bytes.data());
    sizes.push_back(static_cast<int>(bytes.size()));
    is_binary.push_back(number == nullptr ? 1 : 0);
  }
  return PQsendQueryParams(connection_, sql, static_cast<int>(values.size()), nullptr,
                           starts.data(), sizes.data(), is_binary.data(), 1) == 1;
}

// The rows arrive before the commit, so they count only once the server is ready again.
StatusOr<PostgresConnection::Rows> PostgresConnection::Receive(int64_t silence_ms) {
  Rows rows;
  Status status;
  while (true) {
    KV_RETURN_IF_ERROR(AwaitResult(silence_ms));
    const std::unique_ptr<PGresult, void (*)(PGresult*)> result(PQgetResult(connection_), PQclear);
    if (result == nullptr && PQstatus(connection_) != CONNECTION_OK)
      return BrokenConnection(connection_);
    if (result == nullptr) continue;  // One statement has ended.
    if (PQresultStatus(result.get()) == PGRES_PIPELINE_SYNC) break;
    status.Update(StatusOfResult(result.get(), connection_));
    if (status.code() == StatusCode::kUnavailable) return status;
    for (int row = 0; row < PQntuples(result.get()); ++row) {
      rows.emplace_back();
      for (int column = 0; column < PQnfields(result.get()); ++column) {
        rows.back().emplace_back(PQgetvalue(result.get(), row, column),
                                 PQgetlength(result.get(), row, column));
      }
    }
  }
  KV_RETURN_IF_ERROR(status);
  return rows;
}

Status PostgresConnection::AwaitResult(int64_t silence_ms) {
  while (PQisBusy(connection_) == 1) {
    const int unsent = PQflush(connection_);
    if (unsent < 0) return BrokenConnection(connection_);
    if (PQisBusy(connection_) == 0) break;  // Flushing may have read the reply.
    pollfd socket = {PQsocket(connection_), POLLIN, 0};
    if (unsent == 1) socket.events |= POLLOUT;
    if (::poll(&socket, 1, static_cast<int>(silence_ms)) == 0) {
      return MakeStatus(StatusCode::kDeadlineExceeded, "no answer within {} s", silence_ms / 1000);
    }
    if (PQconsumeInput(connection_) == 0) return BrokenConnection(connection_);
  }
  return OkStatus();
}

}  // namespace kvasir
