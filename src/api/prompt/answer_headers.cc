#include "api/prompt/answer_headers.h"

#include <algorithm>
#include <cstddef>

#include "api/protocols/request_fields.h"

namespace kvasir {

AnswerHeaders FindAnswerHeaders(const ServedModel& model, const ChatPromptInput& input,
                                const std::tm& now, std::string_view text,
                                std::span<const TokenId> tokens) {
  const auto& messages = input.chat.messages.items();
  const auto tokens_of_first = [&](size_t count) -> uint32_t {
    ChatPromptInput shorter = input;
    shorter.chat.messages = jinja::Value::Sequence(
        jinja::ValueList(messages.begin(), messages.begin() + static_cast<ptrdiff_t>(count)));
    shorter.chat.add_generation_prompt = shorter.continue_final_message = false;
    TracedText rendered;
    if (count == 0 || RenderPrompt(model, shorter, now, &rendered).has_value()) return 0;
    const std::string_view other = rendered.view();
    const auto* differs = std::mismatch(text.begin(), text.end(), other.begin(), other.end()).first;
    // Counting bytes from the end saves tokenizing the whole prompt again.
    size_t kept = tokens.size();
    for (ptrdiff_t rest = text.end() - differs; rest > 0 && kept > 0;) {
      rest -= std::ssize(model.text->tokenizer().TokenBytes(tokens[--kept]));
    }
    return static_cast<uint32_t>(kept);
  };
  if (messages.empty()) return {};
  const size_t before_answer = messages.size() - (input.continue_final_message ? 1 : 0);
  size_t before_turn = before_answer;
  while (before_turn > 0 && FindMember(messages[before_turn - 1], "role")->view() != "user") {
    --before_turn;
  }
  const uint32_t header = tokens_of_first(before_answer);
  return {before_turn == before_answer ? header : tokens_of_first(before_turn), header};
}

}  // namespace kvasir
