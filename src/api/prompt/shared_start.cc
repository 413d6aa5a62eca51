#include "api/prompt/shared_start.h"

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "api/prompt/named_start.h"
#include "engine/prompts/prompt_of_chat.h"
#include "store/kv_erasure.h"
#include "text/chat/effort.h"

namespace kvasir {
namespace {

// A real question may begin like one of these, but not like both.
constexpr std::string_view kStandInQuestions[] = {"~", "0"};

// Templates write variables into the system prompt, and those can hold a user's text, as the
// "documents" of a retrieval do. Switches and levels of effort hold none, and templates often print
// them first, so they are kept.
jinja::Value SwitchesAmong(const jinja::Value& variables) {
  if (!variables.is(jinja::Kind::kDict)) return variables;
  jinja::Value switches = jinja::Value::Dict({});
  for (const auto& [name, value] : variables.dict().entries) {
    const bool is_level =
        value.is(jinja::Kind::kString) && std::ranges::count(kEffortLevels, value.view()) > 0;
    if (is_level || value.is(jinja::Kind::kBool)) switches = switches.With(name.view(), value);
  }
  return switches;
}

size_t CountSharedTokens(const ServedModel& model, const ChatPromptInput& input,
                         const Prompt& prompt) {
  if (!input.go_template.empty()) return 0;  // A client's own template may have any text in it.
  std::span<const TokenId> shared = prompt.tokens;
  // Equal tokens say nothing about an image, whose embeddings are the key's own.
  if (!prompt.images.empty()) shared = shared.first(prompt.images.front().offset);
  for (const std::string_view question : kStandInQuestions) {
    // This takes the messages before truncation, which can bring a later system message to the front.
    ChatInput stand_in = WithFirstQuestion(input.chat, question);
    stand_in.variables = SwitchesAmong(input.chat.variables);
    const StatusOr<RenderedChat> other =
        PromptOfChat(model.TemplateOf(input), model.text->tokenizer(), stand_in,
                     {.context_tokens = model.context_tokens});
    if (!other.ok()) return 0;
    shared = {shared.begin(), std::ranges::mismatch(shared, other->prompt.tokens).in1};
  }
  return shared.size();
}

}  // namespace

void ShareWithKeyGroup(const ServedModel& model, const BlockHash& key_group_root,
                       const ChatPromptInput& input, Prompt* prompt) {
  prompt->key_group = {key_group_root,
                       static_cast<uint32_t>(CountSharedTokens(model, input, *prompt))};
}

void ShareWithNamedPrompt(const ServedModel& model, const BlockHash& prompt_root,
                          const ChatPromptInput& input, Prompt* prompt) {
  const Prompt start = StartOfNamedPrompt(model, *input.named_text, input.chat.now.value(),
                                          /*pictures=*/{}, input.chat.date_text)
                           .value_or(Prompt());
  const uint32_t count = start.places.system_tokens;
  const bool has_image = !prompt->images.empty() && prompt->images.front().offset < count;
  if (count == 0 || has_image || prompt->tokens.size() <= count ||
      !std::equal(start.tokens.begin(), start.tokens.begin() + count, prompt->tokens.begin()))
    return;
  prompt->key_group = {prompt_root, count, /*is_named_prompt=*/true};
}

void ShareStart(const ApiCall& call, const std::string& cache_salt, const ChatPromptInput& input,
                Prompt* prompt) {
  const ServedModel& model = *call.model;
  // A date of the client's own is the client's text.
  if (call.named_prompt != nullptr && !input.date.has_value()) {
    ShareWithNamedPrompt(model, model.root(SaltOfPrompt(call.named_prompt->name)), input, prompt);
    if (prompt->key_group.has_value()) return;
  }
  const bool is_chat = !input.earlier_tokens.has_value() || call.named_prompt != nullptr;
  if (is_chat && call.key_group.Covers(cache_salt))
    ShareWithKeyGroup(model, model.root(call.key_group.salt), input, prompt);
}

}  // namespace kvasir
