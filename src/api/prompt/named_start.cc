#include "api/prompt/named_start.h"

#include <algorithm>
#include <memory>
#include <utility>
#include <vector>

#include "api/prompt/make_prompt.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

StatusOr<std::vector<TokenId>> TokensOfShortestChat(const ServedModel& model,
                                                    const std::string& system, const std::tm& now) {
  ChatPromptInput input;
  input.chat.messages =
      jinja::Value::Sequence({PlainMessage("system", system), PlainMessage("user", "?")});
  input.named_text = std::make_shared<const std::string>(system);
  RenderedChat chat;
  if (const auto error = MakePrompt(model, input, now, PromptUse::kTokens, {}, &chat))
    return InvalidArgument("{}", error->message);
  return std::move(chat.prompt.tokens);
}

}  // namespace

uint32_t CountTextTokens(const Tokenizer& tokenizer, const std::string& text) {
  std::vector<TokenId> tokens;
  tokenizer.EncodeContinuation(text, &tokens);
  return static_cast<uint32_t>(tokens.size());
}

Status CheckPromptFits(uint64_t tokens, uint64_t context_tokens) {
  if (tokens < context_tokens) return OkStatus();
  return InvalidArgument(
      "with the chat template, its text takes about {} tokens, but the context has only {}; "
      "shorten the text, or raise --ctx and "
      "--kv-memory",
      tokens, context_tokens);
}

StatusOr<Prompt> StartOfNamedPrompt(const ServedModel& base, const std::string& text,
                                    const std::tm& now) {
  if (base.engine == nullptr) return InvalidArgument("its model is an encoder, which cannot chat");
  const AdapterChoice adapter = DefaultAdapter(base.adapters);
  const ServedModel& model = base.ViewOf(adapter.adapter);
  KV_ASSIGN_OR_RETURN(std::vector<TokenId> tokens, TokensOfShortestChat(model, text, now));
  KV_RETURN_IF_ERROR(CheckPromptFits(tokens.size(), model.context_tokens));
  // A client's own system message continues the text.
  KV_ASSIGN_OR_RETURN(const std::vector<TokenId> longer,
                      TokensOfShortestChat(model, text + "\n\n0", now));
  const auto common =
      static_cast<uint32_t>(std::ranges::mismatch(tokens, longer).in1 - tokens.begin());
  if (common <= model.block_tokens) return Prompt();
  const uint32_t whole = (common - 1) / model.block_tokens * model.block_tokens;
  tokens.resize(whole + 1);
  Prompt start = {std::move(tokens), {.system_tokens = whole}};
  start.adapter = adapter.For(start.tokens);
  return start;
}

}  // namespace kvasir
