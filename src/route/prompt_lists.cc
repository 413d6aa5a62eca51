#include "route/prompt_lists.h"

#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>
#include <utility>

#include "door/model_list.h"
#include "door/named_prompts.h"
#include "http/parser.h"
#include "route/told_client.h"

namespace kvasir {

bool PromptLists::exist() const { return !EnginesWithPrompts().empty(); }

std::vector<uint32_t> PromptLists::EnginesWithPrompts() const {
  std::vector<uint32_t> engines;
  for (uint32_t engine = 0; engine < fleet_.size(); ++engine) {
    const EngineRoster::Engine& state = fleet_.state(engine);
    if (state.listed && state.working && fleet_.engine(engine).traits.has_prompts)
      engines.push_back(engine);
  }
  return engines;
}

void PromptLists::Collect(const Client& client, const OnEntries& done) {
  lists_.Collect(client.key, [=, this](const Json& entries) {
    AskAll(EnginesWithPrompts(), client, entries, done);
  });
}

void PromptLists::Resolve(const std::string& model, const Client& client,
                          const std::function<void(const std::optional<ApiError>& error)>& on_end) {
  const auto done = [=, this](const std::optional<ApiError>& error) {
    const bool is_unknown = error.has_value() && error->status == 404;
    on_end(is_unknown && exist() ? ModelOrPromptNotFound(Excerpt(model)) : error);
  };
  lists_.Resolve(model, client.key, [=, this](const std::optional<ApiError>& error) {
    const EngineRoster& roster = fleet_.roster();
    const std::string_view name = roster.ListedSpelling(model);
    const auto has_model = [name](const EngineRoster::Engine& one) {
      return one.listed && one.Lists(name);
    };
    if (name.empty() || std::ranges::any_of(roster.engines(), has_model)) return done(error);
    std::vector<uint32_t> unclear = EnginesWithPrompts();
    const bool is_served = std::erase_if(unclear, [&](uint32_t engine) {
                             return fleet_.state(engine).Serves(name);
                           }) > 0;
    if (unclear.empty()) return done(error);
    // The others may have to continue the answer, but the request does not wait for them.
    AskAll(unclear, client, Json::array(), [=, this](const Json&) {
      if (!is_served) lists_.Resolve(model, client.key, done);
    });
    if (is_served) done(error);
  });
}

void PromptLists::AskAll(const std::vector<uint32_t>& engines, const Client& client, Json entries,
                         const OnEntries& done) {
  if (engines.empty()) return done(entries);
  std::string target = "/v1/models?texts=one&text_of=";
  for (const unsigned char byte : client.shown_prompt) target += fmt::format("%{:02x}", byte);
  const auto all = std::make_shared<Json>(std::move(entries));
  const auto awaited = std::make_shared<size_t>(engines.size());
  for (const uint32_t engine : engines) {
    HttpHeaders headers = {{kPromptsField, "1"}};
    // A server that has come back with other keys may need other headers, and then refuses.
    const std::string& tag = fleet_.engine(engine).traits.setup_tag;
    if (!tag.empty()) headers.Add(kSetupField, tag);
    ToldClient::For(fleet_, engine, client.key, client.outer, /*name=*/"", client.key_group)
        .AddTo(&headers);
    const auto on_end = [=, this](const StatusOr<HttpResponse>& response) {
      if (response.ok() && response->status == 200) Learn(engine, response->body, all.get());
      if (--*awaited == 0) done(*all);
    };
    fleet_.Ask(engine, {"GET", target, headers, ""}, fleet_.KeyFor(engine, client.key),
               fleet_.options().check_timeout, on_end);
  }
}

void PromptLists::Learn(uint32_t engine, const std::string& reply, Json* entries) {
  for (Json& entry : ModelsIn(reply)) {
    if (!entry.contains("prompt")) continue;
    const std::string name = TextMember(entry, "id");
    std::vector<std::string> spellings = {name};
    // The router ignores the case of names with a tag, since Ollama's always have one.
    if (entry["prompt"].contains("ignores_case")) spellings.push_back(OtherSpelling(name));
    for (const std::string& spelling : spellings) {
      fleet_.roster().AddPrompt(engine, spelling, entry["prompt"].contains("documents"));
      fleet_.engine(engine).traits.models_of_prompts[spelling] = TextMember(entry, "parent");
    }
    entry.erase("kvasir");
    if (FindModelEntry(*entries, name) == nullptr) entries->push_back(std::move(entry));
  }
}

}  // namespace kvasir
