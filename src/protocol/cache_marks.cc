#include "protocol/cache_marks.h"

#include <algorithm>
#include <string_view>
#include <utility>

#include "base/strings.h"
#include "kv/prompt_places.h"
#include "protocol/steady_prompt.h"
#include "text/chat/members.h"

namespace kvasir {
namespace {

// A text of the conversation, and the marks on its sides.
struct MarkedText {
  std::string_view text;
  bool of_user = false;
  bool before = false;
  bool after = false;
};

class CacheMarkReader {
 public:
  void Read(const jinja::Value& value, bool of_user) {
    if (value.is(jinja::Kind::kString)) return Add(value.view(), of_user);
    if (value.is(jinja::Kind::kSequence)) {
      for (const jinja::Value& item : value.items()) Read(item, of_user);
      return;
    }
    const std::string_view type = StringMember(value, "type"), role = StringMember(value, "role");
    if (type == "reasoning" || type == "base64") return;
    if (!role.empty()) of_user = role == "user";
    if (type == "tool_result" || type.ends_with("_output")) of_user = false;
    const size_t count = texts_.size();
    for (const char* name : {"text", "content", "output", "source", "data"}) {
      if (const jinja::Value* const member = FindMember(value, name)) Read(*member, of_user);
    }
    if (role == "assistant" || type.ends_with("_call"))
      first_turn_end_ = std::min(first_turn_end_, count);
    if (FindMember(value, "cache_control") == nullptr &&
        FindMember(value, "prompt_cache_breakpoint") == nullptr)
      return;
    // A tool, a call or an image has no text of its own, and ends before the next one.
    (texts_.size() > count ? texts_.back().after : marks_next_) = true;
  }

  std::vector<TextMark> Finish() {
    PutInstructionsFirst();
    const auto question = std::find_if(texts_.rbegin(), texts_.rend(),
                                       [](const MarkedText& each) { return each.of_user; });
    if (texts_.rend() - question > 1 && question[1].of_user && !question[1].after) {
      question->before = true;
    }
    std::vector<TextMark> marks;
    const auto add = [&](TextMark::Side side, std::string_view text) {
      if (marks.size() < PromptPlaces::kMaxMarks) marks.push_back({side, std::string(text)});
    };
    for (auto each = texts_.rbegin(); each != texts_.rend(); ++each) {
      if (each->after) add(TextMark::Side::kAfter, each->text);
      if (each->before) add(TextMark::Side::kBefore, each->text);
    }
    std::reverse(marks.begin(), marks.end());
    return marks;
  }

 private:
  // As MessagesOf does in the first question. Another session leaves the prompt where they end.
  void PutInstructionsFirst() {
    const std::span turn = std::span(texts_).first(std::min(first_turn_end_, texts_.size()));
    const auto question = std::ranges::find_if(turn, &MarkedText::of_user);
    const auto words = std::stable_partition(question, turn.end(),
                                             [](const MarkedText& each) { return !each.of_user; });
    if (words != question) words[-1].after = true;
  }

  void Add(std::string_view text, bool of_user) {
    text = Trim(WithoutBillingHeader(text));
    if (text.empty()) return;
    texts_.push_back({text, of_user, /*before=*/std::exchange(marks_next_, false)});
  }

  std::vector<MarkedText> texts_;
  size_t first_turn_end_ = SIZE_MAX;  // So many texts precede the first answer.
  bool marks_next_ = false;
};

}  // namespace

std::vector<TextMark> ReadCacheMarks(const jinja::Value& body) {
  CacheMarkReader reader;
  for (const char* name : {"tools", "system", "instructions", "messages", "input"}) {
    if (const jinja::Value* const member = FindMember(body, name)) reader.Read(*member, false);
  }
  return reader.Finish();
}

}  // namespace kvasir
