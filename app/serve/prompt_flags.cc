#include "serve/prompt_flags.h"

#include <fmt/format.h>

namespace kvasir {

void PromptFlags::Register(Options& options) {
  options.AddFlag("--sort-tools", &sort_tools_,
                  "Sort the tools in a prompt and their keys, for clients that shuffle them");
  options
      .Add("--truncation", &truncation_,
           "With auto, a chat that exceeds the context loses its oldest turns (default: disabled)")
      .Type("auto|disabled")
      .Check([](const std::string& word) {
        return word == "auto" || word == "disabled"
                   ? std::string()
                   : fmt::format("'{}' is not auto or disabled", word);
      });
  options
      .Add("--allowed-media-domains", &media_domains_,
           "Fetch image URLs from these hosts (default: none)")
      .Type("HOST[:PORT]")
      .ManyValues()
      .Check([](const std::string& list) {
        return std::string(MessageOf(MediaFetcher::ParseHosts(list).status()));
      });
}

std::unique_ptr<MediaFetcher> PromptFlags::ApplyTo(ServedModel* model) const {
  model->sort_tools = sort_tools_;
  model->truncates = truncation_ == "auto";
  const auto hosts = MediaFetcher::ParseHosts(fmt::format("{}", fmt::join(media_domains_, ",")));
  if (!hosts.ok()) return nullptr;  // The list is empty.
  auto fetcher = std::make_unique<MediaFetcher>(*hosts);
  model->media = fetcher.get();
  return fetcher;
}

}  // namespace kvasir
