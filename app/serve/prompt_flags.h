// PromptFlags: the options of serve that decide what of a request reaches the prompt.
#ifndef KVASIR_APP_SERVE_PROMPT_FLAGS_H_
#define KVASIR_APP_SERVE_PROMPT_FLAGS_H_

#include <memory>
#include <string>
#include <vector>

#include "api/served_model.h"
#include "cli/options.h"
#include "io/media_fetcher.h"

namespace kvasir {

class PromptFlags {
 public:
  void Register(Options& options);

  // Returns the model's fetcher, which must outlive its requests; null if no host is allowed.
  std::unique_ptr<MediaFetcher> ApplyTo(ServedModel* model) const;

 private:
  bool sort_tools_ = false;
  std::string truncation_ = "disabled";
  std::vector<std::string> media_domains_;
};

}  // namespace kvasir

#endif  // KVASIR_APP_SERVE_PROMPT_FLAGS_H_
