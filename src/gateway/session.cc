// GatewaySession: answers the Redis commands of one client, in their order (docs/GATEWAY.md).
//
// LMCache's `resp` client reads exactly as many bytes as a good reply's first line has, and hangs on
// nil. So a connection is *terse* until it sends something that this client never does: its errors
// have that length, and a value that vanishes after EXISTS is an error too.
#include "gateway/gateway.h"

namespace kvasir {
namespace {

constexpr size_t kMaxCommandBytes = size_t{1} << 20;
constexpr int kMaxRefusedLogins = 8;
constexpr TimeUs kPatienceUs = 15'000'000;  // Longer than a stalled client keeps its memory.
constexpr TimeUs kLogPauseUs = 10'000'000;
constexpr const char* kNoLogin = "-NOAUTH a password is needed\r\n";
constexpr const char* kWrongLogin = "-WRONGPASS the password is wrong\r\n";

// Reads the words after SET's value.
StatusOr<TimeUs> ExpiryOf(std::span<const std::string> words) {
  if (words.empty()) return kNever;
  const std::string unit = UpperCaseWord(words[0]);
  if (const size_t end = unit == "EX" || unit == "PX" ? 2 : 0; words.size() > end)
    return InvalidArgument("SET takes one EX or PX, and no option '{}'", ShownWord(words[end]));
  const TimeUs us = unit == "EX" ? 1'000'000 : 1000;
  const TimeUs count = ParseRecordTime(words.back()).value_or(0);
  if (count == 0) return InvalidArgument("invalid expire time in 'set' command");
  return UnixTimeUs() + std::min(count, kNever / 2 / us) * us;
}

class GatewaySession {
 public:
  explicit GatewaySession(Gateway::Client& client) : client_(client) {}

  void Run() {
    Status status;
    while (status.ok() && !quits_) status = Serve();
    value_ = nullptr;
    if (!status.ok() && status.code() != StatusCode::kInternal) ++shared_.closed_connections;
    if (status.code() == StatusCode::kInvalidArgument)
      link_.Put(fmt::format("-ERR {}\r\n", MessageOf(status)));
    link_.Drain(/*all=*/true).IgnoreError();
    shutdown(client_.socket, SHUT_RDWR);
  }

 private:
  using Promise = Gateway::Promise;

  // Reads and answers one command.
  Status Serve() {
    words_ = std::vector<std::string>();
    text_bytes_ = 0;
    is_refused_ = false;
    for (bool continues = true; continues;) {
      KV_ASSIGN_OR_RETURN(RespCommand part, link_.ReadPart());
      continues = part.continues;
      for (std::string& word : part.words) {
        if (Admit(word.size())) words_.push_back(std::move(word));
      }
      is_terse_ &= !continues;
      if (part.value_bytes > 0) KV_RETURN_IF_ERROR(ReadLargeWord(part.value_bytes));
    }
    if (!is_refused_) Answer();
    value_ = nullptr;
    if (refusal_count_ >= kMaxRefusedLogins) return InvalidArgument("too many attempts");
    return link_.Drain(/*all=*/false);
  }

  // A refusal is sent before the word arrives, and keeps the connection.
  Status ReadLargeWord(size_t bytes) {
    const bool is_value = words_.size() == 2 && UpperCaseWord(words_[0]) == "SET";
    if (!Admit(is_value ? 0 : bytes)) return link_.ReadValue({});
    std::string& word = words_.emplace_back(is_value ? 0 : bytes, '\0');
    if (!is_value) return link_.ReadValue(std::as_writable_bytes(std::span(word)));
    if (!client_.is_logged_in()) {
      is_refused_ = true;
      link_.Put(kNoLogin);
    } else if (const auto sealed = values_.Allocate(bytes, Patience()); sealed.ok()) {
      return link_.ReadValue(NodeValues::ValueIn(value_ = *sealed));
    } else {
      Refuse(sealed.status(), "NO");
    }
    return link_.ReadValue({});
  }

  bool Admit(size_t word_bytes) {
    text_bytes_ += sizeof(std::string) + word_bytes;
    if (is_refused_ || text_bytes_ <= kMaxCommandBytes) return !is_refused_;
    const std::string name = words_.empty() ? "" : ShownWord(words_[0]);
    Refuse(InvalidArgument("'{}' is too long; only SET's value may exceed 1 MiB", name), "");
    return false;
  }

  // `terse` is the text for a terse connection, if it needs one. The log then has the reason.
  void Refuse(const Status& reason, std::string_view terse) {
    is_refused_ = true;
    value_ = nullptr;
    link_.Put(is_terse_ && !terse.empty() ? fmt::format("-{}\r\n", terse)
                                          : fmt::format("-ERR {}\r\n", MessageOf(reason)));
    ++shared_.failures;
    if (SteadyClock().Now() < shared_.may_log_at) return;
    shared_.may_log_at = SteadyClock().Now() + kLogPauseUs;
    LogLine(fmt::format("a command has failed: {}", MessageOf(reason)));
  }

  void Answer() {
    const std::string name = UpperCaseWord(words_[0]);
    const size_t count = words_.size();
    const bool takes_keys = name == "EXISTS" || name == "DEL" || name == "UNLINK";
    is_terse_ &= name == "AUTH" || (name == "SET" ? count == 3 : takes_keys || name == "GET");
    if (name != "AUTH" && name != "HELLO" && name != "QUIT" && !client_.is_logged_in())
      return link_.Put(kNoLogin);
    if (name == "GET" && count == 2) return Get();
    if (takes_keys && count >= 2) return Count(/*deletes=*/name != "EXISTS");
    if (name != "SET" || count < 3) return link_.Put(AnswerHandshake(name));
    const Status status = Set();
    return status.ok() ? link_.Put(kRespOk) : Refuse(status, "NO");
  }

  std::string AnswerHandshake(const std::string& name) {
    const size_t count = words_.size();
    const std::string second = count > 1 ? UpperCaseWord(ShownWord(words_[1])) : "";
    quits_ = name == "QUIT";
    if (quits_ || (name == "SELECT" && second == "0")) return kRespOk;
    if (name == "CLIENT" && (second == "SETINFO" || second == "SETNAME")) return kRespOk;
    if (name == "HELLO") return Hello();
    if (name == "AUTH" && (count == 2 || count == 3))
      return LogIn(count == 3 ? words_[1] : "default", words_.back()) ? kRespOk : kWrongLogin;
    if (name == "PING" && count == 1) return "+PONG\r\n";
    if ((name == "PING" || name == "ECHO") && count == 2) return EncodeRespString(words_[1]);
    if (name == "INFO") return EncodeRespString("redis_version:7.0.0\r\nrole:master\r\n");
    return UnknownCommand(name == "CLIENT" || name == "SELECT" ? name + "|" + second : name);
  }

  // HELLO [VERSION [AUTH USER PASSWORD] [SETNAME NAME]]
  std::string Hello() {
    const size_t count = words_.size();
    if (count > 1 && words_[1] != "2" && words_[1] != "3") return "-NOPROTO HELLO takes 2 or 3\r\n";
    for (size_t at = 2; at < count;) {
      const std::string option = UpperCaseWord(words_[at]);
      at += option == "AUTH" ? 3U : 2U;
      if (at > count || (option != "AUTH" && option != "SETNAME")) return "-ERR syntax error\r\n";
      if (option == "AUTH" && !LogIn(words_[at - 2], words_[at - 1])) return kWrongLogin;
    }
    if (!client_.is_logged_in()) return kNoLogin;
    if (count > 1) is_resp3_ = words_[1] == "3";
    std::string reply = is_resp3_ ? "%5\r\n" : "*10\r\n";
    for (const char* word :
         {"server", "kvasir", "version", "7.0.0", "mode", "standalone", "role", "master", "proto"})
      reply += EncodeRespString(word);
    return reply + (is_resp3_ ? ":3\r\n" : ":2\r\n");
  }

  bool LogIn(const std::string& user, const std::string& password) {
    if (IsAcceptedPassword(user == "default" ? password : "", shared_.door.passwords.get())) {
      client_.password.Set(password.substr(0, kMaxStorePasswordBytes));
      return true;
    }
    ++shared_.refused_logins;
    ++refusal_count_;
    return false;
  }

  Status Set() {
    KV_ASSIGN_OR_RETURN(const TimeUs expires_at, ExpiryOf(std::span(words_).subspan(3)));
    if (value_ == nullptr) {
      KV_ASSIGN_OR_RETURN(value_, values_.Allocate(words_[2].size(), Patience()));
      std::ranges::copy(std::as_bytes(std::span(words_[2])), NodeValues::ValueIn(value_).begin());
    }
    KV_RETURN_IF_ERROR(values_.Set(values_.KeyOf(words_[1]), value_, expires_at, Patience()));
    shared_.stored_bytes += NodeValues::ValueIn(value_).size();
    return OkStatus();
  }

  void Get() {
    const NodeKey key = values_.KeyOf(words_[1]);
    StatusOr<NodeValues::Sealed> sealed = values_.Get(key, Patience());
    const Promise promise = ChangePromise(key, [](Promise& own) { own.count -= own.count > 0; });
    if (sealed.ok() && *sealed != nullptr) {
      ++shared_.hits;
      shared_.sent_bytes += NodeValues::ValueIn(*sealed).size();
      return link_.PutValue(NodeValues::ValueIn(*sealed), *sealed);
    }
    ++shared_.misses;
    if (sealed.ok() && promise.count == 0) return link_.Put(is_resp3_ ? "_\r\n" : kRespNil);
    const size_t digits = promise.asker.expired() ? 0 : std::to_string(promise.bytes).size();
    Refuse(sealed.ok() ? NotFound("a value has vanished between EXISTS and GET") : sealed.status(),
           std::string_view("NOT FOUND").substr(0, digits));
  }

  void Count(bool deletes) {
    size_t count = 0;
    for (const std::string& word : std::span(words_).subspan(1)) {
      const NodeKey key = values_.KeyOf(word);
      const auto bytes = deletes ? values_.Delete(key) : values_.SizeOf(key);
      if (!bytes.ok()) return Refuse(bytes.status(), "N");
      count += bytes->has_value() ? 1U : 0U;
      ChangePromise(key, [&](Promise& own) {
        if (!deletes && bytes->has_value()) {
          own = {**bytes, own.count + 1, identity_};
        } else if (own.asker.lock() == identity_) {
          own.count = 0;  // The client knows that the value is gone.
        }
      });
    }
    link_.Put(fmt::format(":{}\r\n", count));
  }

  // Returns the promise as it was. It ends with the connection that has asked, such as redis-cli's.
  Promise ChangePromise(const NodeKey& key, const std::function<void(Promise&)>& change) {
    if (!is_terse_) return {};
    MutexLock lock(shared_.mutex);
    const Promise* const found = shared_.promises.Find(key.name);
    Promise before = found == nullptr || found->asker.expired() ? Promise() : *found;
    Promise after = before;
    change(after);
    if (!after.asker.expired()) shared_.promises.Put(key.name, after);
    return before;
  }

  // Replies go on flowing during a pause, because they may hold the memory that is awaited.
  NodeValues::Pause Patience() {
    return [this, until = SteadyClock().Now() + kPatienceUs,
            pause = GrowingPause(1000, 32'000)]() mutable {
      return link_.Pump(/*reading=*/false, static_cast<int>(pause.Next() / 1000)).ok() &&
             SteadyClock().Now() < until;
    };
  }

  Gateway::Client& client_;
  Gateway::Shared& shared_ = client_.shared;
  NodeValues& values_ = shared_.values;
  ClientLink& link_ = client_.link;
  const std::shared_ptr<const void> identity_ = std::make_shared<char>();
  int refusal_count_ = 0;
  bool is_terse_ = true, is_resp3_ = false, quits_ = false;

  // The current command. SET's value has an empty word if it is large.
  std::vector<std::string> words_;
  NodeValues::Sealed value_;
  size_t text_bytes_ = 0;
  bool is_refused_ = false;  // It has its reply, and its rest is thrown away.
};

}  // namespace

void ServeRedisClient(Gateway::Client& client) { GatewaySession(client).Run(); }

}  // namespace kvasir
