#include "engine/prompts/prompt_of_chat.h"

#include <algorithm>
#include <array>
#include <ctime>
#include <span>
#include <utility>
#include <vector>

#include "engine/prompts/document_end.h"
#include "text/chat/begun_answer.h"
#include "text/chat/history_fit.h"
#include "text/chat/image_marks.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// Texts up to this many bytes for each token of the context are tokenized, and counted exactly.
constexpr size_t kCountedBytesPerToken = 64;

// Templates of Llama 3 ask for today's date in this variable, and otherwise claim a day of 2024.
void AddDate(const ChatTemplate& chat_template, ChatInput* chat) {
  constexpr const char* kName = "date_string";
  const std::optional<std::tm>& now = chat_template.TimeFor(*chat);
  if (!now.has_value() || chat_template.source().find(kName) == std::string::npos) return;
  jinja::Value& variables = chat->variables;
  if (FindMember(variables, kName) != nullptr) return;
  if (FindMember(chat_template.defaults().variables, kName) != nullptr) return;
  char text[32];
  const size_t size = std::strftime(text, sizeof text, "%d %b %Y", &*now);
  const jinja::Value date = jinja::Value::String(
      chat->date_text.empty() ? std::string_view(text, size) : chat->date_text, false);
  variables = variables.is(jinja::Kind::kDict) ? variables.With(kName, date)
                                               : jinja::Value::Dict({{kName, date}});
}

// Hardly any real question begins like this one, and no template trims it away.
constexpr std::string_view kOtherQuestion = "~";

// `chat` with its first `count` messages, and then the user's `question` if it is not empty.
ChatInput ChatUpTo(ChatInput chat, size_t count, std::string_view question = "") {
  const std::span<const jinja::Value> first = std::span(chat.messages.items()).first(count);
  jinja::ValueList messages(first.begin(), first.end());
  if (!question.empty()) {
    messages.push_back(jinja::Value::Dict(
        {{"role", UntrustedString("user")}, {"content", UntrustedString(question)}}));
  }
  chat.messages = jinja::Value::Sequence(std::move(messages));
  return chat;
}

// Finds the places in a prompt. Only the template knows them, so it renders other chats, and a place
// is where their text leaves the prompt's. It is 0 if the template refuses the other chat.
class PlaceFinder {
 public:
  // `rendered` was made of `chat`, and has its tokens.
  PlaceFinder(const ChatTemplate& chat_template, const Tokenizer& tokenizer, const ChatInput& chat,
              const RenderedChat& rendered, ImageReader* images)
      : template_(chat_template),
        tokenizer_(tokenizer),
        chat_(chat),
        rendered_(rendered),
        images_(images) {}

  // The template may put the system messages and tools into a turn of their own, into the first
  // message of the user, or near the end. So it renders them with another question.
  uint32_t SystemTokens() const {
    ChatInput stand_in = WithFirstQuestion(chat_, kOtherQuestion);
    if (stand_in.messages.items().size() == 1 && chat_.tools.is(jinja::Kind::kNone)) return 0;
    const StatusOr<RenderedChat> other = Render(std::move(stand_in));
    if (!other.ok()) return 0;
    const StatusOr<std::vector<TokenId>> tokens =
        tokenizer_.EncodePrompt(other->text, chat_.adds_bos, chat_.stop);
    if (!tokens.ok()) return 0;
    const std::vector<TokenId>& own = rendered_.prompt.tokens;
    const auto end = std::mismatch(own.begin(), own.end(), tokens->begin(), tokens->end());
    return static_cast<uint32_t>(end.first - own.begin());
  }

  // Where the first `count` messages end, if no answer is asked for.
  uint32_t TokensOfFirst(size_t count) const {
    if (count == 0) return 0;
    if (count == chat_.messages.items().size() && rendered_.header_at.has_value()) {
      return TokensBefore(*rendered_.header_at);
    }
    ChatInput first = ChatUpTo(chat_, count);
    first.add_generation_prompt = false;
    return CommonTokens(std::move(first));
  }

  // Where the words of the user's message `index` begin.
  uint32_t TokensBeforeQuestion(size_t index) const {
    return CommonTokens(ChatUpTo(chat_, index, kOtherQuestion));
  }

  void AddMarks(std::span<const TextMark> marks, PromptPlaces* places) const {
    for (const size_t at : FindTextMarks(rendered_.text, marks)) places->AddMark(TokensBefore(at));
  }

 private:
  StatusOr<RenderedChat> Render(ChatInput other) const {
    return RenderChat(template_, std::move(other), /*continue_final_message=*/false, images_);
  }

  uint32_t CommonTokens(ChatInput chat) const {
    const StatusOr<RenderedChat> rendered = Render(std::move(chat));
    if (!rendered.ok()) return 0;
    const std::string_view own = rendered_.text.view(), other = rendered->text.view();
    const auto end = std::mismatch(own.begin(), own.end(), other.begin(), other.end());
    return TokensBefore(static_cast<size_t>(end.first - own.begin()));
  }

  // Counting bytes from the end saves tokenizing the whole prompt again.
  uint32_t TokensBefore(size_t offset) const {
    const std::vector<TokenId>& tokens = rendered_.prompt.tokens;
    size_t kept = tokens.size();
    for (auto rest = static_cast<ptrdiff_t>(rendered_.text.size() - offset);
         rest > 0 && kept > 0;) {
      rest -= std::ssize(tokenizer_.TokenBytes(tokens[--kept]));
    }
    return static_cast<uint32_t>(kept);
  }

  const ChatTemplate& template_;
  const Tokenizer& tokenizer_;
  const ChatInput& chat_;
  const RenderedChat& rendered_;
  ImageReader* const images_;
};

PromptPlaces FindPlaces(const PlaceFinder& finder, std::span<const jinja::Value> messages,
                        const PromptOptions& options) {
  PromptPlaces places = {.system_tokens = finder.SystemTokens()};
  if (messages.empty()) return places;
  finder.AddMarks(options.marks, &places);
  const size_t before_answer = messages.size() - (options.continue_final_message ? 1 : 0);
  size_t before_turn = before_answer;
  while (before_turn > 0 && !BeginsTurn(messages, before_turn - 1)) --before_turn;
  if (before_turn > 0) {
    const std::span<const jinja::Value> earlier = messages.first(before_turn - 1);
    places.question_tokens = std::all_of(earlier.begin(), earlier.end(), IsInstruction)
                                 ? places.system_tokens
                                 : finder.TokensBeforeQuestion(earlier.size());
  }
  places.header_tokens = finder.TokensOfFirst(before_answer);
  places.turn_tokens =
      before_turn == before_answer ? places.header_tokens : finder.TokensOfFirst(before_turn);
  return places;
}

Status ExpandImages(ImageReader* images, RenderedChat* chat) {
  const size_t size = chat->text.size();
  // The answer continues only the text after its last image.
  for (auto mark = FindImageMark(chat->text.view(), size - chat->begun_bytes); mark.has_value();
       mark = FindImageMark(chat->text.view(), mark->end)) {
    chat->begun_bytes = size - mark->end;
  }
  KV_ASSIGN_OR_RETURN(chat->units, images->Expand(&chat->text));
  if (chat->header_at.has_value()) *chat->header_at += chat->text.size() - size;
  return OkStatus();
}

// Only what the template wrote can become a control token, whatever the messages spell. Some
// vocabularies recognize their placeholder in any text, so units are not searched for among the tokens:
// the text between them is tokenized by itself.
Status EncodeChat(const Tokenizer& tokenizer, const ImageReader* images, const ChatInput& input,
                  RenderedChat* chat) {
  Prompt& prompt = chat->prompt;
  if (chat->units.empty()) {
    KV_ASSIGN_OR_RETURN(prompt.tokens,
                        tokenizer.EncodePrompt(chat->text, input.adds_bos, input.stop));
    return OkStatus();
  }
  const std::string& spelling = images->settings().placeholder;
  const std::optional<TokenId> placeholder = tokenizer.Find(spelling);
  if (!placeholder.has_value()) return InvalidArgument("the model has no token {}", spelling);
  size_t begin = 0;
  const auto encode_until = [&](size_t end) -> Status {
    KV_ASSIGN_OR_RETURN(const std::vector<TokenId> tokens,
                        tokenizer.EncodePrompt(chat->text.Slice(begin, end),
                                               begin == 0 && input.adds_bos, input.stop));
    prompt.tokens.insert(prompt.tokens.end(), tokens.begin(), tokens.end());
    return OkStatus();
  };
  for (const ImageReader::PlacedUnit& unit : chat->units) {
    KV_RETURN_IF_ERROR(encode_until(unit.at));
    PromptImage& image = prompt.images.emplace_back();
    image.offset = static_cast<uint32_t>(prompt.tokens.size());
    image.shape = unit.shape;
    prompt.tokens.resize(image.end(), *placeholder);
    begin = unit.at + unit.shape.rows() * spelling.size();
  }
  return encode_until(chat->text.size());
}

}  // namespace

StatusOr<RenderedChat> RenderChat(const ChatTemplate& chat_template, ChatInput chat,
                                  bool continue_final_message, ImageReader* images) {
  AddDate(chat_template, &chat);
  if (images != nullptr) chat.image_marker = images->settings().marker;
  RenderedChat rendered;
  if (continue_final_message) {
    KV_ASSIGN_OR_RETURN(BegunPrompt begun, RenderBegun(chat_template, chat, &rendered.fallbacks));
    rendered.text = std::move(begun.text);
    rendered.begun_bytes = begun.begun_bytes;
  } else {
    KV_ASSIGN_OR_RETURN(rendered.text,
                        chat_template.Render(chat, {}, &rendered.fallbacks, &rendered.header_at));
  }
  if (images != nullptr) KV_RETURN_IF_ERROR(ExpandImages(images, &rendered));
  return rendered;
}

StatusOr<RenderedChat> PromptOfChat(const ChatTemplate& chat_template, const Tokenizer& tokenizer,
                                    const ChatInput& chat, const PromptOptions& options) {
  KV_ASSIGN_OR_RETURN(
      RenderedChat rendered,
      RenderChat(chat_template, chat, options.continue_final_message, options.images));
  const uint64_t least = LeastTokens(tokenizer, rendered.text.view(), options.context_tokens);
  if (least >= options.context_tokens) {
    rendered.too_many_tokens = least;
    return rendered;
  }
  Prompt& prompt = rendered.prompt;
  KV_RETURN_IF_ERROR(EncodeChat(tokenizer, options.images, chat, &rendered));
  if (!prompt.images.empty() && prompt.tokens.size() > options.context_tokens) {
    rendered.too_many_tokens = prompt.tokens.size();
  } else if (!prompt.images.empty()) {
    KV_RETURN_IF_ERROR(options.images->Name(rendered.units, chat.stop, &prompt.images));
    rendered.pixel_bytes = options.images->kept_bytes();
  }
  if (options.places != WantedPlaces::kNone && prompt.tokens.size() <= options.context_tokens) {
    prompt.places = FindPlaces({chat_template, tokenizer, chat, rendered, options.images},
                               chat.messages.items(), options);
    // A round of tool calls needs its state at the header.
    if (!chat.has_tools() && prompt.places.turn_tokens == prompt.places.header_tokens)
      prompt.places.document_tokens = FindDocumentEnd(tokenizer, prompt);
  }
  return rendered;
}

StatusOr<uint64_t> CountChatTokens(const ChatTemplate& chat_template, const Tokenizer& tokenizer,
                                   const ChatInput& chat, const PromptOptions& options) {
  KV_ASSIGN_OR_RETURN(
      RenderedChat rendered,
      RenderChat(chat_template, chat, options.continue_final_message, options.images));
  const uint64_t least = LeastTokens(tokenizer, rendered.text.view(), options.context_tokens);
  if (least >= options.context_tokens) return least;
  KV_RETURN_IF_ERROR(EncodeChat(tokenizer, options.images, chat, &rendered));
  return rendered.prompt.tokens.size();
}

ChatInput WithFirstQuestion(ChatInput chat, std::string_view question) {
  const jinja::ValueList& messages = chat.messages.items();
  const size_t count = std::ranges::find_if_not(messages, IsInstruction) - messages.begin();
  return ChatUpTo(std::move(chat), count, question);
}

uint64_t LeastTokens(const Tokenizer& tokenizer, std::string_view text, uint32_t context_tokens) {
  if (text.size() <= kCountedBytesPerToken * context_tokens) return 0;
  size_t longest = 1;
  std::array<bool, 256> is_token{};  // Other bytes may vanish, or share an unknown token.
  for (size_t id = 0; id < tokenizer.vocab_size(); ++id) {
    const std::string_view bytes = tokenizer.TokenBytes(TokenId{static_cast<int32_t>(id)});
    longest = std::max(longest, bytes.size());
    if (bytes.size() == 1) is_token[static_cast<uint8_t>(bytes[0])] = true;
  }
  const auto counts = [&](char c) { return is_token[static_cast<uint8_t>(c)]; };
  return static_cast<uint64_t>(std::count_if(text.begin(), text.end(), counts)) / longest;
}

}  // namespace kvasir
