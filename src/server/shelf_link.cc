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
  ParentShelf(uint16_t port, const std::string& pass) : client_("127.0.0.1", port, {}) {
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
    return {.failures = {
                {"", reply.ok() ? reply->body : std::string(MessageOf(reply.status())), false}}};
  }

 private:
  HttpClient client_;
  HttpHeaders headers_;
};

}  // namespace

StatusOr<std::unique_ptr<HttpServer>> ShareShelf(const std::shared_ptr<ResponseShelf>& shelf,
                                                 const std::string& pass) {
  const auto answer = [shelf, pass](const std::shared_ptr<HttpExchange>& exchange) {
    const std::string* shown = exchange->request().headers.Find(kParentField);
    std::optional<RecordRequest> request;
    if (shown != nullptr && IsSamePassword(*shown, pass))
      request = UnpackMessage<RecordRequest>(exchange->TakeBody());
    if (!request) return exchange->Reply(403, "text/plain", "This port is internal to Kvasir");
    shelf->Run(exchange, *std::move(request), [exchange](RecordResult result) {
      exchange->Reply(200, "application/octet-stream", PackMessage(std::move(result)));
    });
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
