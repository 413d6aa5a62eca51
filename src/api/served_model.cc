#include "api/served_model.h"

#include <algorithm>
#include <array>
#include <ctime>
#include <string_view>
#include <utility>

#include "api/protocols/request_fields.h"
#include "text/jinja/strings.h"

namespace kvasir {
namespace {

// Texts up to this many bytes for each token of the context are tokenized, and counted exactly.
constexpr size_t kCountedBytesPerToken = 64;

std::string_view Trimmed(std::string_view text) {
  constexpr std::string_view kBlanks = " \t\r\n";
  const size_t begin = text.find_first_not_of(kBlanks);
  if (begin == std::string_view::npos) return {};
  return text.substr(begin, text.find_last_not_of(kBlanks) + 1 - begin);
}

// Cuts the prompt after the last place where `content`, the final message's, stands. Templates
// often trim contents, so the trimmed text is searched; blanks at its end are kept if they were
// rendered.
bool CutAfterFinalMessage(std::string_view content, TracedText* prompt) {
  const std::string_view trimmed = Trimmed(content);
  const size_t at = jinja::FindTextFromRight(prompt->view(), trimmed);
  if (trimmed.empty() || at == std::string::npos) return false;
  content.remove_prefix(static_cast<size_t>(trimmed.data() - content.data()));
  const bool tail_rendered = prompt->view().compare(at, content.size(), content) == 0;
  *prompt = prompt->Slice(0, at + (tail_rendered ? content.size() : trimmed.size()));
  return true;
}

// Templates of Llama 3 ask for today's date in this variable, and otherwise claim a day of 2024.
void AddDate(const ChatTemplate& chat_template, const std::tm& now, jinja::Value* variables) {
  constexpr const char* kName = "date_string";
  if (chat_template.source().find(kName) == std::string::npos) return;
  if (FindMember(*variables, kName) != nullptr) return;
  char text[32];
  const size_t size = std::strftime(text, sizeof text, "%d %b %Y", &now);
  const jinja::Value date = jinja::Value::String(std::string_view(text, size), false);
  *variables = variables->is(jinja::Kind::kDict) ? variables->With(kName, date)
                                                 : jinja::Value::Dict({{kName, date}});
}

}  // namespace

SchemaContext ServedModel::schema_context() const {
  SchemaContext context;
  context.vocab_size = vocab_size;
  context.embedding_size = embedding_size;
  context.sampling = sampling;
  context.sort_tools = sort_tools;
  context.developer_is_system =
      !chat_template.has_value() || chat_template->source().find("developer") == std::string::npos;
  context.grammars = grammars.get();
  return context;
}

std::optional<ApiError> RenderPrompt(const ServedModel& model, const ChatPromptInput& input,
                                     const std::tm& now, TracedText* out,
                                     Adjustments* adjustments) {
  if (!model.chat_template.has_value()) {
    return BadField(
        input.field,
        "This model has no chat template: use /v1/completions, or start the server with "
        "--chat-template FILE");
  }
  ChatInput chat = input.chat;
  chat.now = now;
  AddDate(*model.chat_template, now, &chat.variables);
  RenderFallbacks fallbacks;
  StatusOr<TracedText> rendered = model.chat_template->Render(chat, {}, &fallbacks);
  if (!rendered.ok()) {
    return RefusedField(input.field, "The chat template refuses these messages", rendered.status());
  }
  *out = *std::move(rendered);
  if (adjustments != nullptr) {
    adjustments->made[Adjustments::kSimplerSchemas] = fallbacks.schemas != SchemaForm::kShown;
    adjustments->made[Adjustments::kTranscript] = fallbacks.transcript;
  }
  if (input.continue_final_message &&
      !CutAfterFinalMessage(FindMember(chat.messages.items().back(), "content")->view(), out)) {
    return BadField("continue_final_message",
                    "The chat template does not render the content of the final message as it is, "
                    "so that it cannot be continued");
  }
  return std::nullopt;
}

ApiError ServedModel::TooLong(uint64_t prompt_tokens, uint64_t completion_tokens,
                              std::string_view where, bool at_least) const {
  ApiError error =
      ContextLengthExceeded(context_tokens, prompt_tokens, completion_tokens, where, at_least);
  if (unlimited_context_tokens > 0) {
    error.message += fmt::format(
        " It is this server's KV memory that holds no more; the model itself has a context of {} "
        "tokens.",
        unlimited_context_tokens);
  }
  return error;
}

std::optional<ApiError> CheckTextLength(const ServedModel& model, std::string_view text,
                                        std::optional<uint32_t> max_tokens,
                                        std::string_view where) {
  const Tokenizer& tokenizer = model.text->tokenizer();
  if (text.size() <= kCountedBytesPerToken * model.context_tokens) return std::nullopt;
  size_t longest = 1;
  std::array<bool, 256> is_token{};  // Other bytes may vanish, or share an unknown token.
  for (size_t id = 0; id < tokenizer.vocab_size(); ++id) {
    const std::string_view bytes = tokenizer.TokenBytes(TokenId{static_cast<int32_t>(id)});
    longest = std::max(longest, bytes.size());
    if (bytes.size() == 1) is_token[static_cast<uint8_t>(bytes[0])] = true;
  }
  const uint64_t least =
      static_cast<uint64_t>(std::count_if(
          text.begin(), text.end(), [&](char c) { return is_token[static_cast<uint8_t>(c)]; })) /
      longest;
  const uint64_t completion = max_tokens.value_or(1);
  if (least + completion <= model.context_tokens) return std::nullopt;
  return model.TooLong(least, completion, where, /*at_least=*/true);
}

}  // namespace kvasir
