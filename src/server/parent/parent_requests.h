// ParentRequests: what a parent does itself, so that no model wakes for it. It reads and deletes stored
// responses, and clears.
// Thread: the HTTP server's only worker.
#ifndef KVASIR_SERVER_PARENT_PARENT_REQUESTS_H_
#define KVASIR_SERVER_PARENT_PARENT_REQUESTS_H_

#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "api/stored/response_call.h"
#include "library/prompt_folder.h"
#include "server/parent/child_clears.h"
#include "server/shelf_link.h"

namespace kvasir {

class ParentRequests {
 public:
  // `models_keep_responses` is as in ResponseCall, and `old_blocks_until` from OldBlocksUntil.
  ParentRequests(std::shared_ptr<ResponseShelf> shelf, bool models_keep_responses,
                 TimeUs old_blocks_until)
      : shelf_(std::move(shelf)),
        models_keep_responses_(models_keep_responses),
        old_blocks_until_(old_blocks_until) {}
  ~ParentRequests() { shelf_->Close(); }

  void Attach(ModelHost& host, const ApiKeys& keys, StoredPrompts stored_prompts) {
    stored_prompts_ = std::move(stored_prompts);
    host_ = &host;
    keys_ = &keys;
  }
  void OnTime() {
    clears_.OnTime(*host_);
    read_.DropEnded();
  }
  ReadResponses& read_responses() { return read_; }
  // For RouteDoor::Options::before_relay.
  void Handle(const std::shared_ptr<HttpExchange>& exchange, RoutedRequest& routed,
              const std::function<void()>& relay);

 private:
  using OnAnswer = ResponseCall::OnAnswer;

  ResponseCall CallOf(const std::shared_ptr<HttpExchange>& exchange, uint32_t tenant);
  HttpHeaders HeadersFor(const ResponseCall& call) const;
  // Sends a request that names no model to the child that has written its previous response. That child
  // finds the prompt or adapter itself.
  std::optional<ApiError> KeepPreviousModel(const RecordResult& found, RoutedRequest* routed) const;
  // The call is that of the key whose data goes, also if an admin has sent it.
  void Clear(const ResponseCall& call, const PromptAccess& access);
  void ClearPrompt(const ResponseCall& call, const std::string& prompt,
                   const KvClearRequest& request);
  // Asks the models in turn, until one has the response.
  void AskModels(const ResponseCall& call, const ModelsQuestion& question,
                 std::vector<uint32_t> engines, const OnAnswer& done);

  const std::shared_ptr<ResponseShelf> shelf_;
  const bool models_keep_responses_;
  const TimeUs old_blocks_until_;
  StoredPrompts stored_prompts_;
  ChildClears clears_;
  ReadResponses read_;
  ModelHost* host_ = nullptr;
  const ApiKeys* keys_ = nullptr;  // The door's, which has checked the request.
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_PARENT_PARENT_REQUESTS_H_
