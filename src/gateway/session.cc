// GatewaySession: answers the Redis commands of one client, in their order (docs/GATEWAY.md).
//
// LMCache's `resp` client reads exactly as many bytes as a good reply's first line has, and hangs on
// nil. So a connection is *terse* until it sends something that this client never does: its errors
// have that length, and a value that vanishes after EXISTS is an error too.
#include "base/byte_size.h"
#include "base/strings.h"
#include "gateway/command_queue.h"
#include "gateway/command_words.h"
#include "gateway/gateway.h"

namespace kvasir {
namespace {

constexpr size_t kMaxCommandBytes = size_t{1} << 20;
constexpr size_t kQueueChunkBytes = size_t{64} << 10;
constexpr int kMaxRefusedLogins = 8;
constexpr TimeUs kPatienceUs = 15'000'000;  // Longer than a stalled client keeps its memory.
constexpr TimeUs kLogPauseUs = 10'000'000;
constexpr const char* kNoLogin = "-NOAUTH a password is needed\r\n";
constexpr const char* kWrongLogin = "-WRONGPASS the password is wrong\r\n";
constexpr const char* kDiscarded = "-EXECABORT Transaction discarded because of";
constexpr const char* kTooSlow = "the client is too slow, and others need its memory";

class GatewaySession {
 public:
  explicit GatewaySession(Gateway::Client& client) : client_(client) {
    link_.set_holdings(
        {[this] { return HeldBytes(); }, [this] { GiveWay(); }, shared_.refusal_count});
  }

  void Run() {
    Status status;
    while (status.ok() && !quits_) status = Serve();
    value_ = nullptr;
    transaction_.reset();
    if (status.code() == StatusCode::kResourceExhausted) NoteSlowClient();
    if (!status.ok() && status.code() != StatusCode::kInternal) ++shared_.closed_connections;
    if (status.code() == StatusCode::kInvalidArgument)
      link_.Put(fmt::format("-ERR {}\r\n", MessageOf(status)));
    link_.Drain(/*all=*/true).IgnoreError();
    shutdown(client_.socket, SHUT_RDWR);
  }

 private:
  using Promise = Gateway::Promise;
  struct Transaction {
    CommandQueue queue;
    std::string error = {};  // EXEC's reply. If there is one, the queue stays empty.
  };

  // Reads and answers one command.
  Status Serve() {
    words_ = std::vector<std::string>();
    text_bytes_ = 0;
    has_failed_ = false;
    for (bool continues = true; continues;) {
      KV_ASSIGN_OR_RETURN(RespCommand part, link_.ReadPart());
      continues = part.continues;
      for (std::string& word : part.words) {
        if (Admit(word.size())) words_.push_back(std::move(word));
      }
      is_terse_ &= !continues;
      if (part.value_bytes > 0) KV_RETURN_IF_ERROR(ReadLargeWord(part.value_bytes));
    }
    if (!has_failed_) Dispatch();
    if (has_failed_) SpoilTransaction(" previous errors.");
    value_ = nullptr;
    if (wrong_login_count_ >= kMaxRefusedLogins) return InvalidArgument("too many attempts");
    return link_.Drain(/*all=*/false);
  }

  // A refusal is sent before the word arrives, and keeps the connection.
  Status ReadLargeWord(size_t bytes) {
    const bool is_value = !words_.empty() && words_.size() == ValueIndexOf(CommandNameOf(words_));
    is_terse_ &= !is_value || words_.size() == ValueIndexOf("SET");
    if (!Admit(is_value ? 0 : bytes)) return link_.ReadValue({});
    std::string& word = words_.emplace_back(is_value ? 0 : bytes, '\0');
    if (!is_value) return link_.ReadValue(std::as_writable_bytes(std::span(word)));
    const TimeUs began = SteadyClock().Now();
    if (!client_.is_logged_in()) {
      ReplyToMistake(kNoLogin);
    } else if (!transaction_.has_value() || transaction_->error.empty()) {
      value_ = AllocateOrFail(bytes);
    }
    link_.Hurry(SteadyClock().Now() - began);
    return link_.ReadValue(value_ == nullptr ? std::span<std::byte>()
                                             : NodeValues::ValueIn(value_));
  }

  NodeValues::Sealed AllocateOrFail(size_t bytes) {
    const size_t queued_bytes = transaction_.has_value() ? transaction_->queue.held_bytes() : 0;
    const size_t max_bytes = values_.max_value_bytes() + kMaxCommandBytes;
    const StatusOr<NodeValues::Sealed> sealed =
        queued_bytes > 0 && queued_bytes + bytes > max_bytes
            ? InvalidArgument("the limit is {} for a transaction; split it", ShownBytes(max_bytes))
            : values_.Allocate(bytes, Patience());
    if (!sealed.ok()) FailCommand(sealed.status(), "NO");
    return sealed.value_or(nullptr);
  }

  // The memory whose release depends on the client. A command that runs does not.
  size_t HeldBytes() const {
    if (is_running_) return 0;
    if (executed_.has_value()) return executed_->held_bytes();
    return (value_ == nullptr ? 0 : value_->bytes().size()) +
           (transaction_.has_value() ? transaction_->queue.held_bytes() : 0);
  }

  void GiveWay() {
    if (executed_.has_value())
      return link_.Abandon(ResourceExhausted("{}", kTooSlow)).IgnoreError();
    NoteSlowClient();
    SpoilTransaction(fmt::format(": {}", kTooSlow));
    if (value_ == nullptr) return;
    link_.DropValue();
    FailCommand(ResourceExhausted("{}", kTooSlow), "NO");
  }

  void NoteSlowClient() {
    ++shared_.slow_clients;
    Log("a slow client has lost its transfer, because others need its memory");
  }

  bool Admit(size_t word_bytes) {
    text_bytes_ += sizeof(std::string) + word_bytes;
    if (has_failed_ || text_bytes_ <= kMaxCommandBytes) return !has_failed_;
    const std::string name = words_.empty() ? "" : ShownWord(words_[0]);
    FailCommand(InvalidArgument("'{}' is too long; only a value may exceed 1 MiB", name), "");
    return false;
  }

  // Answers with an error that is counted and logged, because the operator may have to act.
  // `terse` is the text for a terse connection, if it needs one. The log then has the reason.
  void FailCommand(const Status& reason, std::string_view terse) {
    has_failed_ = true;
    value_ = nullptr;
    link_.Put(is_terse_ && !terse.empty() ? fmt::format("-{}\r\n", terse)
                                          : fmt::format("-ERR {}\r\n", MessageOf(reason)));
    NoteFailure(reason);
  }

  void NoteFailure(const Status& reason) {
    ++shared_.failures;
    Log(fmt::format("a command has failed: {}", MessageOf(reason)));
  }

  void Log(const std::string& line) {
    if (SteadyClock().Now() < shared_.may_log_at) return;
    shared_.may_log_at = SteadyClock().Now() + kLogPauseUs;
    LogLine(line);
  }

  // Answers with Redis's own error, which is not logged. After EXEC, it ends the transaction.
  void ReplyToMistake(std::string_view reply) {
    has_failed_ = true;
    if (CommandNameOf(words_) != "EXEC") return link_.Put(reply);
    transaction_.reset();
    link_.Put(fmt::format("{}: {}", kDiscarded, reply.substr(1)));
  }

  // Drops the queue of an open transaction, whose EXEC will then fail. It sends no reply.
  void SpoilTransaction(std::string_view cause) {
    if (!transaction_.has_value() || !transaction_->error.empty()) return;
    transaction_ = Transaction{{}, fmt::format("{}{}\r\n", kDiscarded, cause)};
  }

  // Rejects, queues or runs the command.
  void Dispatch() {
    const std::string name = CommandNameOf(words_);
    const bool takes_keys = name == "EXISTS" || name == "DEL" || name == "UNLINK";
    is_terse_ &=
        name == "AUTH" || (name == "SET" ? words_.size() == 3 : takes_keys || name == "GET");
    if (name != "AUTH" && name != "HELLO" && name != "QUIT" && !client_.is_logged_in())
      return ReplyToMistake(kNoLogin);
    if (!IsServedCommand(name, words_.size())) return ReplyToMistake(UnservedCommandError(name));
    if (name == "MULTI") return Multi();
    if (name == "EXEC" || name == "DISCARD") return EndTransaction(name);
    if (transaction_.has_value() && name != "QUIT") return Enqueue();
    Answer(name);
  }

  void Multi() {
    if (transaction_.has_value()) return link_.Put("-ERR MULTI calls can not be nested\r\n");
    transaction_ = Transaction();
    link_.Put(kRespOk);
  }

  void Enqueue() {
    // Redis would run it, so the other commands must not run without it.
    if (HasUnservedOption(words_)) return FailCommand(ExpiryOf(words_).status(), "");
    CommandQueue& queue = transaction_->queue;
    if (transaction_->error.empty()) queue.Push(words_, std::exchange(value_, nullptr));
    if (queue.loose_bytes() >= kQueueChunkBytes) {
      NodeValues::Sealed chunk = AllocateOrFail(queue.loose_bytes());
      if (chunk == nullptr) return;
      // The transaction may have given way meanwhile.
      if (transaction_->error.empty()) queue.FillChunk(std::move(chunk));
    }
    link_.Put("+QUEUED\r\n");
  }

  // After EXEC all commands run, even if their replies can no longer be sent.
  void EndTransaction(const std::string& name) {
    std::optional<Transaction> ended = std::exchange(transaction_, std::nullopt);
    if (!ended.has_value()) return link_.Put(fmt::format("-ERR {} without MULTI\r\n", name));
    if (name == "DISCARD") return link_.Put(kRespOk);
    if (!ended->error.empty()) return link_.Put(ended->error);
    link_.Put(fmt::format("*{}\r\n", ended->queue.size()));
    executed_ = std::move(ended->queue);
    while (executed_->size() > 0) {
      executed_->Pop(&words_, &value_);
      Answer(CommandNameOf(words_));
      link_.Drain(/*all=*/false).IgnoreError();
    }
    executed_.reset();
  }

  void Answer(const std::string& name) {
    is_running_ = true;
    if (name == "GET") {
      Get();
    } else if (name == "MGET") {
      GetMany();
    } else if (name == "EXISTS" || name == "DEL" || name == "UNLINK") {
      Count(/*deletes=*/name != "EXISTS");
    } else if (ValueIndexOf(name) == 0) {
      link_.Put(AnswerHandshake(name));
    } else if (const Status status = Set(words_[ValueIndexOf(name)]); status.ok()) {
      link_.Put(kRespOk);
    } else {
      FailCommand(status, "NO");
    }
    value_ = nullptr;
    is_running_ = false;
  }

  std::string AnswerHandshake(const std::string& name) {
    const size_t count = words_.size();
    quits_ = name == "QUIT";
    if (name == "HELLO") return Hello();
    if (name == "AUTH")
      return LogIn(count == 3 ? words_[1] : "default", words_.back()) ? kRespOk : kWrongLogin;
    if (name == "PING" && count == 1) return "+PONG\r\n";
    if (name == "PING" || name == "ECHO") return EncodeRespString(words_[1]);
    if (name == "INFO") return EncodeRespString("redis_version:7.0.0\r\nrole:master\r\n");
    return kRespOk;
  }

  // HELLO [VERSION [AUTH USER PASSWORD] [SETNAME NAME]]
  std::string Hello() {
    const size_t count = words_.size();
    if (count > 1 && words_[1] != "2" && words_[1] != "3") return "-NOPROTO HELLO takes 2 or 3\r\n";
    for (size_t at = 2; at < count;) {
      const std::string option = UpperCase(words_[at]);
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
    ++wrong_login_count_;
    return false;
  }

  Status Set(const std::string& small_value) {
    KV_ASSIGN_OR_RETURN(const TimeUs expires_at, ExpiryOf(words_));
    if (value_ == nullptr) {
      KV_ASSIGN_OR_RETURN(value_, values_.Allocate(small_value.size(), Patience()));
      std::ranges::copy(std::as_bytes(std::span(small_value)), NodeValues::ValueIn(value_).begin());
    }
    KV_RETURN_IF_ERROR(values_.Set(values_.KeyOf(words_[1]), value_, expires_at, Patience()));
    shared_.stored_bytes += NodeValues::ValueIn(value_).size();
    return OkStatus();
  }

  void Get() {
    const NodeKey key = values_.KeyOf(words_[1]);
    StatusOr<NodeValues::Sealed> sealed = values_.Get(key, Patience());
    const Promise promise = ChangePromise(key, [](Promise& own) { own.count -= own.count > 0; });
    if (sealed.ok() && (*sealed != nullptr || promise.count == 0)) return PutValue(*sealed);
    ++shared_.misses;
    const size_t digits = promise.asker.expired() ? 0 : std::to_string(promise.bytes).size();
    FailCommand(
        sealed.ok() ? NotFound("a value has vanished between EXISTS and GET") : sealed.status(),
        std::string_view("NOT FOUND").substr(0, digits));
  }

  // Values are sent as they are loaded. Once the reply has begun, a failure can only be a miss:
  // clients would take an error within it for a value.
  void GetMany() {
    for (size_t at = 1; at < words_.size(); ++at) {
      if (at > 1 && !link_.Drain(/*all=*/false).ok()) return;
      const auto sealed = values_.Get(values_.KeyOf(words_[at]), Patience());
      if (at == 1 && !sealed.ok()) return FailCommand(sealed.status(), "");
      if (at == 1) link_.Put(fmt::format("*{}\r\n", words_.size() - 1));
      if (!sealed.ok()) NoteFailure(sealed.status());
      PutValue(sealed.value_or(nullptr));
    }
  }

  void PutValue(const NodeValues::Sealed& sealed) {
    ++(sealed == nullptr ? shared_.misses : shared_.hits);
    if (sealed == nullptr) return link_.Put(is_resp3_ ? "_\r\n" : kRespNil);
    shared_.sent_bytes += NodeValues::ValueIn(sealed).size();
    link_.PutValue(NodeValues::ValueIn(sealed), sealed);
  }

  void Count(bool deletes) {
    size_t count = 0;
    for (const std::string& word : std::span(words_).subspan(1)) {
      const NodeKey key = values_.KeyOf(word);
      const auto bytes = deletes ? values_.Delete(key) : values_.SizeOf(key);
      if (!bytes.ok()) return FailCommand(bytes.status(), "N");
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
      const auto ms = static_cast<int>(pause.Next() / 1000);
      if (!link_.Pump(/*reading=*/false, ms).ok()) {
        if (!executed_.has_value()) return false;
        std::this_thread::sleep_for(std::chrono::milliseconds(ms));
      }
      return SteadyClock().Now() < until;
    };
  }

  Gateway::Client& client_;
  Gateway::Shared& shared_ = client_.shared;
  NodeValues& values_ = shared_.values;
  ClientLink& link_ = client_.link;
  const std::shared_ptr<const void> identity_ = std::make_shared<char>();
  int wrong_login_count_ = 0;
  std::optional<Transaction> transaction_;  // Between MULTI and EXEC.
  std::optional<CommandQueue> executed_;    // During EXEC.
  bool is_terse_ = true;   // All commands so far could have come from LMCache's `resp` client.
  bool is_resp3_ = false;  // HELLO has chosen version 3 of the protocol.
  bool quits_ = false;     // QUIT was answered, so no further command is read.

  // The current command. Its value has an empty word if it is large.
  std::vector<std::string> words_;
  NodeValues::Sealed value_;
  size_t text_bytes_ = 0;
  bool has_failed_ = false;  // It has its reply, and its rest is thrown away.
  bool is_running_ = false;  // Within Answer, where its memory does not wait for the client.
};

}  // namespace

void ServeRedisClient(Gateway::Client& client) { GatewaySession(client).Run(); }

}  // namespace kvasir
