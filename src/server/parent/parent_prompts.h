// ParentPrompts: a parent's part in named prompts. It has their texts, also while their models sleep,
// and loads a model so that it prefills a new text.
// Thread: the HTTP server's only worker, unless noted otherwise.
#ifndef KVASIR_SERVER_PARENT_PARENT_PROMPTS_H_
#define KVASIR_SERVER_PARENT_PARENT_PROMPTS_H_

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "engine/loading/text_model.h"
#include "route/children/model_host.h"
#include "server/parent/model_catalog.h"

namespace kvasir {

class ParentPrompts {
 public:
  // The references must outlive it.
  ParentPrompts(NamedPrompts& prompts, ModelHost& host) : prompts_(prompts), host_(host) {}

  // Finds each prompt's model, and checks the prompt. REQUIRES: no other thread runs yet.
  Status Open(const ModelCatalog& catalog);
  // Whether the text fits its model's context. Thread: any, after Open.
  Status Check(const NamedPrompt& prompt) const;

  // Set if the request names a failed prompt, for which no model is to load.
  std::optional<ApiError> RefusalOf(HttpExchange& exchange, const RoutedRequest& routed) const;

  // For ModelHost::Options::instruct.
  std::string Instruct(const HostedModel& offer);
  void OnTime();

 private:
  struct Limit {
    std::unique_ptr<TextModel> text;
    uint64_t context_tokens = 0;
  };
  struct Load {
    NamedPrompts::Prompt prompt;  // As last seen. The model was asked to load for its text.
    std::shared_ptr<ModelTicket> ticket;
  };

  Status Open(NamedPrompt prompt, const ModelCatalog& catalog);

  NamedPrompts& prompts_;
  ModelHost& host_;
  std::map<std::string, Limit> limits_;  // By model. One that cannot be read has none.
  std::map<std::string, Load> loads_;    // By prompt.
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_PARENT_PARENT_PROMPTS_H_
