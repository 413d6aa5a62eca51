#include "api/prompt/quoted_chat.h"

#include <algorithm>
#include <set>
#include <string>
#include <string_view>
#include <utility>

#include "api/prompt/document_choice.h"
#include "engine/prompts/truncation.h"
#include "text/chat/history_fit.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// Quotes are dropped for so many turns at once, so that the next turns find the same cut.
constexpr size_t kTurnsInCut = 4;

// Which of a reading's quotes a prompt has.
struct QuoteCut {
  size_t first_turn = 0;
  bool has_passages = true;
  bool has_sentences = true;
};

// From the most quotes to the fewest. REQUIRES: there is a turn.
std::vector<QuoteCut> CutsOf(size_t turn_count) {
  std::vector<QuoteCut> cuts;
  const size_t last = turn_count - 1;
  for (size_t first = 0; first < last; first += kTurnsInCut) cuts.push_back({first});
  cuts.insert(cuts.end(), {{last}, {last, false}, {last, false, false}});
  return cuts;
}

// A chat with quotes.
class QuotedChat {
 public:
  QuotedChat(const ServedModel& model, const ChatQuotes& quotes, ChatInput chat, QuoteCut cut)
      : reading_(*quotes.reading), cut_(cut), chat_(std::move(chat)) {
    jinja::ValueList messages = chat_.messages.items();
    for (size_t turn = cut.first_turn; turn < reading_.turns.size(); ++turn) {
      const auto question = std::ranges::find_if(messages, [&](const jinja::Value& message) {
        return &message.dict() == &quotes.questions[turn].dict();
      });
      if (question == messages.end()) continue;  // Truncation has dropped or cut it.
      std::string text = TextOf(reading_.turns[turn]);
      DisarmSwitches(model, &text);
      text += StringMember(*question, "content");
      *question = question->With("content", UntrustedString(text));
    }
    chat_.messages = jinja::Value::Sequence(std::move(messages));
  }

  const ChatInput& chat() const { return chat_; }
  const std::set<std::string_view>& texts() const { return given_; }

 private:
  // The document's own sentences come last, next to the question, and in their own order.
  std::string TextOf(const ChatReading::Turn& turn) {
    std::string text;
    std::vector<Quote> sentences;
    for (const Quote& quote : turn.quotes) {
      const bool is_sentence = quote.part == reading_.part;
      if (!(is_sentence ? cut_.has_sentences : cut_.has_passages)) {
        if (!is_sentence && turn.names_files) {
          text += fmt::format("There is no room for {}. Say so, and do not guess its content.\n\n",
                              quote.part.document->name);
        }
        continue;
      }
      if (!given_.insert(quote.text()).second) continue;
      if (is_sentence) {
        sentences.push_back(quote);
      } else {
        text += fmt::format("From {}:\n{}\n\n", quote.part.document->name, quote.text());
      }
    }
    std::ranges::sort(sentences, {}, &Quote::begin);
    if (!sentences.empty()) text += "From the document:\n";
    for (const Quote& sentence : sentences) text += fmt::format("{}\n", sentence.text());
    if (!sentences.empty()) text += "\n";
    text += turn.note;
    return text.empty() ? text : text + "Question: ";
  }

  const ChatReading& reading_;
  const QuoteCut cut_;
  ChatInput chat_;
  std::set<std::string_view> given_;
};

// Those that the model gets: in its document, or as one of the `quoted` texts.
std::vector<Source> GivenSources(const ChatReading& reading,
                                 const std::set<std::string_view>& quoted) {
  std::vector<Source> sources;
  for (const Quote& quote : reading.sources) {
    if (quote.part == reading.part || quoted.contains(quote.text()))
      sources.push_back(quote.AsSource());
  }
  return sources;
}

}  // namespace

std::vector<jinja::Value> QuestionsIn(const ChatInput& chat) {
  std::vector<jinja::Value> questions;
  if (!chat.messages.is(jinja::Kind::kSequence)) return questions;
  for (const jinja::Value& message : chat.messages.items()) {
    if (StringMember(message, "role") == "user" &&
        !IsOnlyReminders(StringMember(message, "content")))
      questions.push_back(message);
  }
  return questions;
}

void AddQuotes(const ServedModel& model, const PromptOptions& options, ChatPromptInput& input,
               ChatInput* chat) {
  const ChatReading& reading = *input.quotes->reading;
  const uint32_t context = model.context_tokens;
  PromptOptions limited = options;
  limited.context_tokens = context;
  const uint64_t earlier = input.earlier_tokens.has_value() ? input.earlier_tokens->size() : 0;
  // A chat that the template refuses counts as too long, and its rendering reports the cause.
  const auto count = [&](const ChatInput& one) {
    return earlier + CountChatTokens(model.TemplateOf(input), model.text->tokenizer(), one, limited)
                         .value_or(context);
  };
  const auto fits = [&](const QuotedChat& quoted, uint64_t room) {
    const uint64_t tokens = count(quoted.chat());
    return tokens + room <= context && tokens <= input.max_quoted_tokens;
  };
  const auto take = [&](const QuotedChat& quoted) {
    input.sources = GivenSources(reading, quoted.texts());
    *chat = quoted.chat();
  };
  const uint64_t asked = std::max<uint64_t>(input.answer_tokens.value_or(1), 1);
  const uint64_t usual =
      std::max(RoomForAnswer(context, input.answer_tokens), RoomForAnswer(context, {}));

  input.sources = GivenSources(reading, {});
  if (reading.turns.empty()) return;
  // Each count tokenizes the whole document, so the usual case comes first: all quotes fit.
  const QuotedChat whole(model, *input.quotes, *chat, {});
  if (fits(whole, std::max(asked, usual))) return take(whole);
  const uint64_t bare = count(*chat);
  // A limit beyond the room is lowered, or fails the request anyway.
  const uint64_t needed = bare + asked <= context ? asked : 1;
  for (const QuoteCut& cut : CutsOf(reading.turns.size())) {
    // Without its note, a question about a skipped file would be answered from another one.
    const uint64_t room = cut.has_sentences ? std::max(needed, usual) : needed;
    if (bare + room > context) continue;
    const QuotedChat quoted(model, *input.quotes, *chat, cut);
    if (fits(quoted, room)) return take(quoted);
  }
}

}  // namespace kvasir
