#include "api/stored/shelf_link.h"

#include <cstdlib>
#include <cstring>
#include <random>
#include <utility>

#include "http/client.h"
#include "store/node/node_protocol.h"
#include "store/records/record.h"

namespace kvasir {
namespace {

// Numbers and strings in a row. Reading beyond the end gives zeros and empty strings.
class ShelfMessage {
 public:
  explicit ShelfMessage(std::string bytes = "") : bytes_(std::move(bytes)) {}

  void Add(int64_t number) {
    bytes_.append(reinterpret_cast<const char*>(&number), sizeof(number));
  }
  void Add(const std::string& text) {
    Add(std::ssize(text));
    bytes_ += text;
  }
  std::string Take() { return std::move(bytes_); }

  bool has_more() const { return at_ < bytes_.size(); }
  int64_t Number() {
    int64_t number = 0;
    at_ += bytes_.copy(reinterpret_cast<char*>(&number), sizeof(number), at_);
    return number;
  }
  std::string Text() {
    const auto size = static_cast<size_t>(Number());
    std::string text = bytes_.substr(at_, size);
    at_ += text.size();
    return text;
  }

 private:
  std::string bytes_;
  size_t at_ = 0;
};

class ParentShelf final : public RecordKeeper {
 public:
  explicit ParentShelf(const std::string& link)
      : secret_(link.substr(link.find(' ') + 1)),
        client_("127.0.0.1", static_cast<uint16_t>(std::strtoul(link.c_str(), nullptr, 10)), {}) {}

  RecordResult Run(const RecordRequest& request, TimeUs /*now*/) override {
    // The parent has cleared its shelf already. Doing it again would erase later responses.
    if (request.kind == RecordRequest::Kind::kClearScope ||
        request.kind == RecordRequest::Kind::kClearOwner)
      return {};
    ShelfMessage out;
    out.Add(secret_);
    out.Add(static_cast<int64_t>(request.kind));
    for (const auto* text :
         {&request.account, &request.owner, &request.scope, &request.text, &request.model})
      out.Add(*text);
    for (const std::string& id : request.ids) out.Add(id);
    StatusOr<HttpResponse> reply = client_.Send({"POST", "/", {}, out.Take()});
    if (reply.ok() && reply->status != 200) reply = Internal("{}", reply->body);
    if (!reply.ok()) return {.failures = {{"", std::string(MessageOf(reply.status())), false}}};
    ShelfMessage in(std::move(reply->body));
    RecordResult result;
    result.cleared_at = in.Number();
    for (int64_t count = in.Number(); count > 0; --count) {
      const std::string id = in.Text();
      result.texts[id] = in.Text();
    }
    while (in.has_more()) result.failures.push_back({in.Text(), in.Text(), in.Number() != 0});
    return result;
  }

 private:
  const std::string secret_;
  HttpClient client_;
};

void AnswerChild(ResponseShelf& shelf, const std::string& secret,
                 const std::shared_ptr<HttpExchange>& exchange) {
  ShelfMessage in(exchange->TakeBody());
  if (!IsSamePassword(in.Text(), secret))
    return exchange->Reply(403, "text/plain", "This port is internal to Kvasir");
  RecordRequest request;
  request.kind = static_cast<RecordRequest::Kind>(in.Number());
  for (auto* text :
       {&request.account, &request.owner, &request.scope, &request.text, &request.model})
    *text = in.Text();
  while (in.has_more()) request.ids.push_back(in.Text());
  shelf.Run(exchange, std::move(request), [exchange](const RecordResult& result) {
    ShelfMessage out;
    out.Add(result.cleared_at);
    out.Add(std::ssize(result.texts));
    for (const auto& [id, text] : result.texts) {
      out.Add(id);
      out.Add(text);
    }
    for (const UnconfirmedDrop& failure : result.failures) {
      out.Add(failure.address);
      out.Add(failure.reason);
      out.Add(failure.will_retry ? 1 : 0);
    }
    exchange->Reply(200, "application/octet-stream", out.Take());
  });
}

}  // namespace

StatusOr<SharedShelf> ShareShelf(ResponseShelf& shelf) {
  std::random_device random;
  const std::string secret =
      fmt::format("{:08x}{:08x}{:08x}{:08x}", random(), random(), random(), random());
  HttpServer::Options options;
  options.threads = 1;
  options.max_body_bytes = kMaxRecordBytes;
  const auto answer = [&shelf, secret](const auto& exchange) {
    AnswerChild(shelf, secret, exchange);
  };
  SharedShelf shared;
  KV_ASSIGN_OR_RETURN(shared.server,
                      HttpServer::Create(std::move(options), {{"POST", "/", answer}}));
  shared.server->Start();
  shared.link = fmt::format("{} {}", shared.server->port(), secret);
  return shared;
}

std::unique_ptr<RecordKeeper> LinkToShelf(const std::string& link) {
  return std::make_unique<ParentShelf>(link);
}

}  // namespace kvasir
