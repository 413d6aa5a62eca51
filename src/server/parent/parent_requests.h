// ParentRequests: what a parent does itself, so that no model wakes for it. It reads and deletes stored
// responses with a server's own handlers, and clears.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_SERVER_PARENT_PARENT_REQUESTS_H_
#define KVASIR_SERVER_PARENT_PARENT_REQUESTS_H_

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "api/call.h"
#include "server/parent/child_clears.h"
#include "server/shelf_link.h"

namespace kvasir {

class ParentRequests {
 public:
  explicit ParentRequests(ApiService::Options api);

  void Attach(ModelHost& host, const ApiKeys& keys) {
    host_ = &host;
    keys_ = &keys;
  }
  void OnTime() {
    clears_.OnTime(*host_);
    read_.DropEnded();
  }
  ReadResponses& read_responses() { return read_; }
  // For RouteDoor::Options::before_relay.
  void Handle(const std::shared_ptr<HttpExchange>& exchange, const RoutedRequest& routed,
              const std::function<void()>& relay);

 private:
  using OnAnswer = std::function<void(int status, std::string body)>;

  ApiService::Options WithoutModel(ApiService::Options api);
  HttpHeaders HeadersFor(const ApiCall& call) const;
  void Clear(const ApiCall& call);
  // Asks the models in turn, until one has the response.
  void AskModels(const ApiCall& call, const ModelsQuestion& question, std::vector<uint32_t> engines,
                 const OnAnswer& done);

  ApiService service_;
  ChildClears clears_;
  ReadResponses read_;
  ModelHost* host_ = nullptr;
  const ApiKeys* keys_ = nullptr;  // The door's, which has checked the request.
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_PARENT_PARENT_REQUESTS_H_
