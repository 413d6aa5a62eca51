#include "api/prompt/shared_start.h"

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "engine/prompts/prompt_of_chat.h"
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

}  // namespace kvasir
