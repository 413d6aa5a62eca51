#include "api/vectors/framed_prompts.h"

#include <algorithm>
#include <utility>

#include "text/chat/members.h"
#include "text/chat/template_choice.h"

namespace kvasir {
namespace {

constexpr std::string_view kQueryMark = "{query}";
constexpr std::string_view kDocumentMark = "{document}";
// In a template for reranking, the rest of this line is the instruction.
constexpr std::string_view kInstructionMark = "<Instruct>: ";
// Stands in for a document, to show where the template puts it.
constexpr std::string_view kProbeDocument = "~document~of~the~probe~";
// A shortened document has so many tokens more than are kept, since those at its ends may join the
// template's text.
constexpr size_t kSpareTokens = 64;
// So much of the text beside a document is tokenized again with it. A seam that is cut within a token
// may have other tokens throughout, so several lengths are tried.
constexpr size_t kDocumentSeamBytes = 256, kSeamTries = 128;

size_t CommonStartCount(const std::vector<TokenId>& a, const std::vector<TokenId>& b) {
  return static_cast<size_t>(std::ranges::mismatch(a, b).in1 - a.begin());
}

size_t CommonEndCount(const std::vector<TokenId>& a, const std::vector<TokenId>& b) {
  const auto ends = std::mismatch(a.rbegin(), a.rend(), b.rbegin(), b.rend());
  return static_cast<size_t>(ends.first - a.rbegin());
}

}  // namespace

FramedPrompts::FramedPrompts(const ServedModel& model, std::optional<std::string_view> query,
                             StopCheck stop)
    : model_(&model),
      settings_(&model.text->vectors()),
      query_(query),
      stop_(std::move(stop)),
      instruction_(settings_->prompt) {}

StatusOr<FramedPrompts> FramedPrompts::ForRanking(const ServedModel& model, std::string_view query,
                                                  const std::optional<std::string>& instruction,
                                                  StopCheck stop) {
  FramedPrompts prompts(model, query, std::move(stop));
  if (instruction.has_value()) prompts.instruction_ = *instruction;
  const std::string_view source =
      model.chat_template ? model.chat_template->source() : std::string_view();
  const std::string_view plain = prompts.settings_->rerank_template;
  const size_t instruction_at = plain.find(kInstructionMark);
  prompts.by_messages_ = NamesRole(source, "query") && NamesRole(source, "document");
  if (!prompts.by_messages_ && !source.empty() && prompts.settings_->as_messages) {
    // Some templates write messages of any role.
    const StatusOr<TracedText> probe = prompts.RenderMessages(kProbeDocument);
    prompts.by_messages_ =
        probe.ok() && probe->view().find(kProbeDocument) != std::string_view::npos;
  }
  if (!prompts.by_messages_ && plain.empty()) {
    return InvalidArgument(
        "it has no template for a query and a document; if it is a reranker, give one with "
        "--chat-template FILE that names the roles \"query\" and \"document\" and writes their "
        "messages");
  }
  if (!prompts.by_messages_ && instruction.has_value() &&
      instruction_at == std::string_view::npos) {
    return InvalidArgument("its template has no place for an 'instruction'; leave that out");
  }
  KV_RETURN_IF_ERROR(prompts.Measure());
  // Clients of servers without templates write the whole prompt, and cut it into query and document.
  prompts.is_formatted_ = instruction_at != std::string_view::npos && instruction_at > 0 &&
                          query.starts_with(plain.substr(0, instruction_at));
  if (prompts.is_formatted_) {
    KV_ASSIGN_OR_RETURN(const TracedText opening, prompts.Render(""));
    KV_RETURN_IF_ERROR(prompts.Share(opening));
  }
  return prompts;
}

StatusOr<FramedPrompts> FramedPrompts::ForEmbedding(const ServedModel& model,
                                                    std::string_view prompt, StopCheck stop) {
  if (!model.chat_template.has_value()) {
    return InvalidArgument(
        "it embeds messages, but has no chat template; give --chat-template FILE");
  }
  FramedPrompts prompts(model, std::nullopt, std::move(stop));
  prompts.instruction_ = prompt;
  KV_RETURN_IF_ERROR(prompts.Measure());
  return prompts;
}

// Finds the tokens around a document.
Status FramedPrompts::Measure() {
  KV_ASSIGN_OR_RETURN(const TracedText probe, Render(kProbeDocument));
  const size_t at = probe.view().rfind(kProbeDocument);
  if (at == std::string_view::npos) return InvalidArgument("its template does not show the text");
  KV_RETURN_IF_ERROR(Share(probe.Slice(0, at)));
  return KeepClosing(probe.Slice(at + kProbeDocument.size(), probe.size()));
}

Status FramedPrompts::Share(const TracedText& opening) {
  KV_ASSIGN_OR_RETURN(shared_, Encode(opening, /*is_beginning=*/true));
  opening_seam_ = {};
  for (size_t i = 0; i < kSeamTries && opening.size() > 4 * kDocumentSeamBytes; ++i) {
    const size_t at = opening.size() - kDocumentSeamBytes - i;
    KV_ASSIGN_OR_RETURN(std::vector<TokenId> seam,
                        Encode(opening.Slice(at, opening.size()), /*is_beginning=*/false));
    const size_t sure = CommonEndCount(seam, shared_);
    if (2 * sure <= seam.size()) continue;
    opening_seam_ = {std::move(seam), sure, std::string(opening.view().substr(0, at))};
    break;
  }
  return OkStatus();
}

Status FramedPrompts::KeepClosing(const TracedText& closing) {
  KV_ASSIGN_OR_RETURN(closing_, Encode(closing, /*is_beginning=*/false));
  for (size_t i = 0; i < kSeamTries && closing.size() > 4 * kDocumentSeamBytes; ++i) {
    const size_t at = kDocumentSeamBytes + i;
    KV_ASSIGN_OR_RETURN(std::vector<TokenId> seam,
                        Encode(closing.Slice(0, at), /*is_beginning=*/false));
    const size_t sure = CommonStartCount(seam, closing_);
    if (2 * sure <= seam.size()) continue;
    closing_seam_ = {std::move(seam), sure, std::string(closing.view().substr(at))};
    break;
  }
  return OkStatus();
}

StatusOr<FramedPrompts::Framed> FramedPrompts::For(std::string_view document,
                                                   const TextLimit& limit,
                                                   uint32_t max_document_tokens) const {
  size_t needed = limit.counted_tokens();
  if (max_document_tokens > 0) needed = std::min<size_t>(needed, max_document_tokens);
  KV_ASSIGN_OR_RETURN(const std::string_view part,
                      Shorten(document, {needed + kSpareTokens, limit.kept}));
  Framed framed;
  std::vector<TokenId>& tokens = framed.prompt.tokens;
  KV_ASSIGN_OR_RETURN(tokens, TokensOf(part));
  // The template may have trimmed the part.
  if (part.size() < document.size() && tokens.size() <= shared_.size() + closing_.size() + needed) {
    KV_ASSIGN_OR_RETURN(tokens, TokensOf(document));
  }
  const size_t opening = limit.kept == KeptEnd::kStart ? SharedCount(tokens) : shared_.size();
  const size_t frame_tokens = opening + closing_.size();
  framed.whole_tokens = tokens.size();
  if (max_document_tokens > 0)
    framed.whole_tokens = std::min(framed.whole_tokens, frame_tokens + max_document_tokens);
  framed.is_cut = framed.whole_tokens > limit.tokens;
  if (framed.is_cut && limit.cuts && query_.has_value() && !limit.is_folders) {
    if (limit.tokens <= closing_.size()) {
      return InvalidArgument("'truncate_prompt_tokens' is {}, but the template alone ends with {}",
                             limit.tokens, closing_.size());
    }
    if (limit.tokens <= frame_tokens) {
      return InvalidArgument(
          "the query and the template take {} tokens, so a limit of {} leaves none for the "
          "document; shorten the query, or raise 'truncate_prompt_tokens' or the context",
          frame_tokens, limit.tokens);
    }
  }
  Cut(std::min<size_t>(framed.whole_tokens, limit.tokens), limit.kept, tokens);
  framed.prompt.places.system_tokens = SharedCount(tokens);
  framed.prompt.texts = {{.token_count = static_cast<uint32_t>(tokens.size())}};
  return framed;
}

// One end of a long document, which has the same `limit` of tokens there. This saves rendering and
// tokenizing the rest.
StatusOr<std::string_view> FramedPrompts::Shorten(std::string_view document,
                                                  TokenLimit limit) const {
  size_t bytes = 8 * limit.max_tokens;
  if (is_formatted_ || bytes > document.size() / 4) return document;
  const Tokenizer& tokenizer = model_->text->vector_tokenizer();
  KV_ASSIGN_OR_RETURN(const auto wanted, tokenizer.EncodeUpTo(document, false, limit, stop_));
  for (; wanted.size() == limit.max_tokens && bytes <= document.size() / 4; bytes *= 4) {
    const bool keeps_start = limit.kept == KeptEnd::kStart;
    size_t edge = keeps_start ? bytes : document.size() - bytes;
    while (edge > 0 && (document[edge] & 0xC0) == 0x80) --edge;  // It is inside a character.
    const std::string_view part = keeps_start ? document.substr(0, edge) : document.substr(edge);
    KV_ASSIGN_OR_RETURN(const auto found, tokenizer.EncodeUpTo(part, false, limit, stop_));
    if (found == wanted) return part;
  }
  return document;
}

StatusOr<std::vector<TokenId>> FramedPrompts::TokensOf(std::string_view document) const {
  KV_ASSIGN_OR_RETURN(const TracedText text, Render(document));
  const Seam& seam = closing_seam_;
  if (!is_formatted_ && !seam.tokens.empty() && text.view().ends_with(seam.rest)) {
    KV_ASSIGN_OR_RETURN(std::vector<TokenId> tokens,
                        EncodeWithOpening(text.Slice(0, text.size() - seam.rest.size())));
    const size_t unchanged = CommonEndCount(seam.tokens, tokens);
    // The document may change only tokens that the seam has in common with the whole closing.
    if (const size_t changed = seam.tokens.size() - unchanged; changed < seam.sure_tokens) {
      tokens.resize(tokens.size() - unchanged);
      tokens.insert(tokens.end(), closing_.begin() + changed, closing_.end());
      return tokens;
    }
  }
  return EncodeWithOpening(text);
}

StatusOr<std::vector<TokenId>> FramedPrompts::EncodeWithOpening(const TracedText& text) const {
  const Seam& seam = opening_seam_;
  if (!seam.tokens.empty() && text.view().starts_with(seam.rest)) {
    KV_ASSIGN_OR_RETURN(const std::vector<TokenId> end,
                        Encode(text.Slice(seam.rest.size(), text.size()), /*is_beginning=*/false));
    const size_t unchanged = CommonStartCount(seam.tokens, end);
    // The document may change only tokens that the seam has in common with the whole opening.
    if (const size_t changed = seam.tokens.size() - unchanged; changed < seam.sure_tokens) {
      std::vector<TokenId> tokens(shared_.begin(), shared_.end() - changed);
      tokens.insert(tokens.end(), end.begin() + unchanged, end.end());
      return tokens;
    }
  }
  return Encode(text, /*is_beginning=*/true);
}

uint32_t FramedPrompts::SharedCount(const std::vector<TokenId>& tokens) const {
  return static_cast<uint32_t>(CommonStartCount(tokens, shared_));
}

void FramedPrompts::Cut(size_t count, KeptEnd kept, std::vector<TokenId>& tokens) const {
  if (tokens.size() <= count) return;
  const size_t closing = std::min(closing_.size(), count);
  if (kept == KeptEnd::kStart) {
    tokens.erase(tokens.begin() + count - closing, tokens.end() - closing);
    return;
  }
  const size_t opening = query_.has_value() ? std::min(shared_.size(), count - closing) : 0;
  tokens.erase(tokens.begin(), tokens.end() - count);
  std::copy_n(shared_.begin(), opening, tokens.begin());
}

StatusOr<TracedText> FramedPrompts::Render(std::string_view document) const {
  if (is_formatted_) {
    // Only the template's own beginning and end may spell control tokens.
    const std::string_view plain = settings_->rerank_template;
    const size_t opening = plain.find(kInstructionMark);
    const std::string_view closing = plain.substr(plain.rfind('}') + 1);
    const size_t end = document.size() - (document.ends_with(closing) ? closing.size() : 0);
    return TracedText{{plain.substr(0, opening), true},
                      {std::string_view(*query_).substr(opening), false},
                      {document.substr(0, end), false},
                      {document.substr(end), true}};
  }
  if (by_messages_) return RenderMessages(document);
  TracedText text;
  for (std::string_view rest = settings_->rerank_template; !rest.empty();) {
    const size_t at = std::min({rest.find(kQueryMark), rest.find(kDocumentMark), rest.size(),
                                instruction_.empty() ? rest.size() : rest.find(kInstructionMark)});
    text.Append(rest.substr(0, at), /*trusted=*/true);
    rest.remove_prefix(at);
    if (rest.starts_with(kQueryMark)) {
      text.Append(*query_, /*trusted=*/false);
      rest.remove_prefix(kQueryMark.size());
    } else if (rest.starts_with(kDocumentMark)) {
      text.Append(document, /*trusted=*/false);
      rest.remove_prefix(kDocumentMark.size());
    } else if (!rest.empty()) {
      text.Append(kInstructionMark, /*trusted=*/true);
      text.Append(instruction_, /*trusted=*/false);
      rest.remove_prefix(std::min(rest.find('\n'), rest.size()));
    }
  }
  return text;
}

// sentence-transformers gives the instruction as a system message, and vLLM as a variable.
StatusOr<TracedText> FramedPrompts::RenderMessages(std::string_view document) const {
  using jinja::Value;
  const auto message = [](std::string_view role, std::string_view content) {
    return Value::Dict({{"role", UntrustedString(role)}, {"content", UntrustedString(content)}});
  };
  ChatInput chat;
  jinja::ValueList messages;
  if (!instruction_.empty()) {
    messages.push_back(message("system", instruction_));
    chat.variables = Value::Dict({{"instruction", UntrustedString(instruction_)}});
  }
  if (query_.has_value()) messages.push_back(message("query", *query_));
  messages.push_back(message(query_.has_value() ? "document" : "user", document));
  chat.add_generation_prompt = !settings_->as_messages || settings_->with_header;
  chat.messages = Value::Sequence(std::move(messages));
  chat.adapt_tools = false;
  chat.stop = stop_;
  return model_->chat_template->Render(chat);
}

StatusOr<std::vector<TokenId>> FramedPrompts::Encode(const TracedText& text,
                                                     bool is_beginning) const {
  // sentence-transformers leaves even the first token to the template.
  const bool add_bos = is_beginning && !(by_messages_ && settings_->as_messages);
  return model_->text->vector_tokenizer().EncodePrompt(text, add_bos, stop_);
}

}  // namespace kvasir
