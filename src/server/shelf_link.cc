#include "server/shelf_link.h"

#include <utility>

#include "http/client.h"
#include "server/packed.h"
#include "store/node/node_protocol.h"
#include "store/records/record.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

class ParentShelf final : public RecordKeeper {
 public:
  ParentShelf(uint16_t port, const std::string& pass)
      : client_("127.0.0.1", port, {.max_body_bytes = SIZE_MAX}) {
    headers_.Add(kParentField, pass);
  }

  RecordResult Run(const RecordRequest& request, TimeUs /*now*/) override {
    // The parent has cleared its shelf already. Doing it again would erase later responses.
    if (request.kind == RecordRequest::Kind::kClearScope ||
        request.kind == RecordRequest::Kind::kClearOwner)
      return {};
    const auto reply = client_.Send({"POST", "/", headers_, PackMessage(request)});
    if (reply.ok() && reply->status == 200) {
      if (auto result = UnpackMessage<RecordResult>(reply->body)) return *std::move(result);
    }
    return {.failures = {{"", reply.ok() ? reply->body : std::string(MessageOf(reply.status())),
                          false}},
            .may_be_stored = request.kind == RecordRequest::Kind::kPut && !reply.ok()};
  }

 private:
  HttpClient client_;
  HttpHeaders headers_;
};

}  // namespace

void ReadResponses::Keep(const std::shared_ptr<void>& request, const std::string& account,
                         const std::string& scope, const RecordResult& found) {
  if (found.texts.size() != 1) return;
  DropEnded();
  MutexLock lock(mutex_);
  size_t bytes = found.texts.begin()->second.size();
  for (const Entry& entry : entries_) {
    if (entry.found.texts.empty() && entry.account == account) return;
    for (const auto& [id, text] : entry.found.texts) bytes += text.size();
  }
  // Many requests may wait for a model. Beyond this limit, the child asks the store again.
  if (bytes <= kMaxRecordBytes) entries_.push_back({request, account, scope, found});
}

void ReadResponses::BeginErasure(const std::shared_ptr<void>& request, const std::string& account) {
  MutexLock lock(mutex_);
  entries_.remove_if(
      [&](const Entry& one) { return one.account == account && !one.found.texts.empty(); });
  entries_.push_back({request, account});
}

RecordResult ReadResponses::Take(RecordRequest* lookup) {
  if (lookup->kind != RecordRequest::Kind::kGet) return {};
  MutexLock lock(mutex_);
  for (Entry& entry : entries_) {
    if (entry.request.expired() || entry.found.texts.empty() || entry.scope != lookup->scope)
      continue;
    if (std::erase(lookup->ids, entry.found.texts.begin()->first) == 0) continue;
    entry.request.reset();
    return std::move(entry.found);
  }
  return {};
}

void ReadResponses::DropEnded() {
  MutexLock lock(mutex_);
  entries_.remove_if([](const Entry& entry) { return entry.request.expired(); });
}

StatusOr<std::unique_ptr<HttpServer>> ShareShelf(const std::shared_ptr<ResponseShelf>& shelf,
                                                 ReadResponses& read, const std::string& pass) {
  const auto answer = [shelf, &read, pass](const std::shared_ptr<HttpExchange>& exchange) {
    const std::string* shown = exchange->request().headers.Find(kParentField);
    std::optional<RecordRequest> request;
    if (shown != nullptr && IsSamePassword(*shown, pass))
      request = UnpackMessage<RecordRequest>(exchange->TakeBody());
    if (!request) return exchange->Reply(403, "text/plain", "This port is internal to Kvasir");
    const RecordResult known = read.Take(&*request);
    const auto reply = [exchange, known](RecordResult result) {
      result.texts.insert(known.texts.begin(), known.texts.end());
      exchange->Reply(200, "application/octet-stream", PackMessage(std::move(result)));
    };
    request->ids.empty() ? reply(known) : shelf->Run(exchange, *std::move(request), reply);
  };
  HttpServer::Options options;
  options.threads = 1;
  options.max_body_bytes = kMaxRecordBytes;
  auto server = HttpServer::Create(std::move(options), {{"POST", "/", answer}});
  if (server.ok()) (*server)->Start();
  return server;
}

std::unique_ptr<RecordKeeper> LinkToShelf(uint16_t port, const std::string& pass) {
  return std::make_unique<ParentShelf>(port, pass);
}

}  // namespace kvasir
