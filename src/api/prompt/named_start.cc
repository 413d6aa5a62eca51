#include "api/prompt/named_start.h"

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "api/prompt/make_prompt.h"
#include "text/chat/members.h"
#include "text/jinja/unicode.h"

namespace kvasir {
namespace {

StatusOr<RenderedChat> RenderShortestChat(const ServedModel& model, const std::string& system,
                                          const std::tm& now, PromptUse use,
                                          std::string_view date_text = {}) {
  ChatPromptInput input;
  input.chat.date_text = date_text;
  input.chat.messages =
      jinja::Value::Sequence({PlainMessage("system", system), PlainMessage("user", "?")});
  input.named_text = std::make_shared<const std::string>(system);
  RenderedChat chat;
  if (const auto error = MakePrompt(model, input, now, use, {}, &chat))
    return InvalidArgument("{}", error->message);
  return chat;
}

StatusOr<std::vector<TokenId>> TokensOfShortestChat(const ServedModel& model,
                                                    const std::string& system, const std::tm& now,
                                                    std::string_view date_text) {
  KV_ASSIGN_OR_RETURN(RenderedChat chat,
                      RenderShortestChat(model, system, now, PromptUse::kTokens, date_text));
  return std::move(chat.prompt.tokens);
}

}  // namespace

std::string_view WithoutOuterSpace(std::string_view text) {
  const size_t begin = jinja::SkipSpaces(text, 0);
  return text.substr(begin, jinja::DropTrailingSpaces(text, begin, text.size()) - begin);
}

Status CheckPromptFits(uint64_t tokens, uint64_t context_tokens, std::string_view pictures) {
  if (tokens < context_tokens) return OkStatus();
  return InvalidArgument(
      "with the chat template, its text takes about {} tokens, but the context has only {}; {}",
      tokens, context_tokens,
      pictures.empty() ? "shorten the text, or raise --ctx and --kv-memory"
                       : fmt::format("it has {}, so export it without pictures", pictures));
}

StatusOr<Prompt> StartOfNamedPrompt(const ServedModel& base, const std::string& text,
                                    const std::tm& now, std::string_view pictures,
                                    std::string_view date_text) {
  if (base.engine == nullptr) return InvalidArgument("its model is an encoder, which cannot chat");
  const AdapterChoice adapter = DefaultAdapter(base.adapters);
  const ServedModel& model = base.ViewOf(adapter.adapter);
  KV_ASSIGN_OR_RETURN(std::vector<TokenId> tokens,
                      TokensOfShortestChat(model, text, now, date_text));
  KV_RETURN_IF_ERROR(CheckPromptFits(tokens.size(), model.context_tokens, pictures));
  // A client's own system message continues the text.
  KV_ASSIGN_OR_RETURN(const std::vector<TokenId> longer,
                      TokensOfShortestChat(model, text + "\n\n0", now, date_text));
  const auto common =
      static_cast<uint32_t>(std::ranges::mismatch(tokens, longer).in1 - tokens.begin());
  if (common <= model.block_tokens) return Prompt();
  const uint32_t whole = (common - 1) / model.block_tokens * model.block_tokens;
  tokens.resize(whole + 1);
  Prompt start = {std::move(tokens), {.system_tokens = whole}};
  start.adapter = adapter.For(start.tokens);
  return start;
}

std::optional<size_t> LineThatTemplateChanges(const ServedModel& base, const std::string& text,
                                              const std::tm& now) {
  const ServedModel& model = base.ViewOf(DefaultAdapter(base.adapters).adapter);
  const StatusOr<RenderedChat> chat = RenderShortestChat(model, text, now, PromptUse::kText);
  const std::string_view wanted = WithoutOuterSpace(text);
  const auto is_shown = [&](size_t bytes) {
    return chat->text.view().find(wanted.substr(0, bytes)) != std::string_view::npos;
  };
  if (!chat.ok() || is_shown(wanted.size())) return std::nullopt;
  // A binary search for the longest start that the chat has.
  size_t shown_bytes = 0;
  for (size_t missing_bytes = wanted.size(); shown_bytes + 1 < missing_bytes;) {
    const size_t middle = (shown_bytes + missing_bytes) / 2;
    if (is_shown(middle)) {
      shown_bytes = middle;
    } else {
      missing_bytes = middle;
    }
  }
  return 1 + static_cast<size_t>(std::count(text.data(), wanted.data() + shown_bytes, '\n'));
}

}  // namespace kvasir
