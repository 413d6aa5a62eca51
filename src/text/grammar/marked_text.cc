#include "text/grammar/marked_text.h"

#include <cstdint>
#include <map>
#include <set>
#include <utility>

#include "text/marker.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// Each state is a rule. It is named by the longest end of the text that begins an exit.
class FreeText {
 public:
  using Piece = GrammarBuilder::Piece;

  FreeText(const std::vector<TextExit>& exits, GrammarBuilder& builder) : builder_(builder) {
    for (const TextExit& exit : exits) {
      exits_.emplace(exit.at_start ? std::string(kStart) + exit.text : exit.text, exit.then);
    }
  }

  Piece Add(bool may_end) {
    const Piece first = RuleOf(std::string(Begins(kStart) ? kStart : ""));
    while (!open_.empty() && builder_.status().ok()) {
      const std::string state = std::move(open_.back());
      open_.pop_back();
      std::vector<Piece> choices;
      if (may_end) choices.push_back(builder_.Empty());
      std::vector<CharacterSet::Range> taken;
      for (const std::string& character : NextCharacters(state)) {
        const uint32_t code_point = DecodeUtf8(character, 0).code_point;
        taken.push_back({code_point, code_point});
        const bool stays = state == kStart && IsBlank(character.front());
        choices.push_back(builder_.Sequence(
            {builder_.Text(character), stays ? first : After(state + character)}));
      }
      const Piece other = builder_.Character(CharacterSet::All().Without(CharacterSet::Of(taken)));
      choices.push_back(builder_.Sequence({other, RuleOf("")}));
      builder_.Define(rules_.at(state), builder_.Choice(std::move(choices)));
    }
    return first;
  }

 private:
  // Stands before the text. UTF-8 has no such byte.
  static constexpr std::string_view kStart = "\xFF";

  bool Begins(std::string_view text) const {
    const auto found = exits_.lower_bound(text);
    return found != exits_.end() && found->first.starts_with(text);
  }

  Piece RuleOf(const std::string& state) {
    const auto [found, is_new] = rules_.try_emplace(state);
    if (is_new) {
      found->second = builder_.NewRule("text");
      open_.push_back(state);
    }
    return found->second;
  }

  // The characters that lead on from `state` towards an exit.
  std::set<std::string> NextCharacters(std::string_view state) const {
    std::set<std::string> characters;
    if (state == kStart) characters = {" ", "\t", "\r", "\n"};
    for (size_t from = 0; from <= state.size(); ++from) {
      const std::string_view end = state.substr(from);
      for (auto exit = exits_.upper_bound(end);
           exit != exits_.end() && exit->first.starts_with(end); ++exit) {
        const std::string_view rest = std::string_view(exit->first).substr(end.size());
        if (!builder_.budget().Spend(1) || rest.starts_with(kStart)) break;
        characters.emplace(rest.substr(0, DecodeUtf8(rest, 0).length));
      }
    }
    return characters;
  }

  // What may follow a text that ends with `text`.
  Piece After(std::string_view text) {
    std::vector<Piece> choices;
    for (size_t from = 0; from < text.size(); ++from) {
      const std::string_view end = text.substr(from);
      if (!exits_.contains(end)) continue;
      for (auto exit = exits_.lower_bound(end);
           exit != exits_.end() && exit->first.starts_with(end); ++exit) {
        choices.push_back(
            builder_.Sequence({builder_.Text(exit->first.substr(end.size())), exit->second}));
      }
    }
    if (!choices.empty()) return builder_.Choice(std::move(choices));
    while (!text.empty() && !Begins(text)) text.remove_prefix(1);
    return RuleOf(std::string(text));
  }

  GrammarBuilder& builder_;
  std::multimap<std::string, Piece, std::less<>> exits_;
  std::map<std::string, Piece> rules_;
  std::vector<std::string> open_;  // States whose rules are not defined yet.
};

}  // namespace

GrammarBuilder::Piece AddMarker(std::string_view marker, GrammarBuilder& builder,
                                std::optional<GrammarBuilder::Piece> name) {
  constexpr uint32_t kMaxDigits = 4;
  std::vector<GrammarBuilder::Piece> parts;
  for (;;) {
    const std::string_view text = BeforeFirstSlot(marker);
    parts.push_back(builder.Text(text));
    if (text.size() == marker.size()) return builder.Sequence(std::move(parts));
    const char slot = marker[text.size()];
    marker.remove_prefix(text.size() + 1);
    if (slot == kNumberSlot) {
      parts.push_back(builder.Repeat(builder.Character({{'0', '9'}}), 1, kMaxDigits));
    } else if (slot != kWordSlot && name.has_value()) {
      parts.push_back(*name);
    } else {
      const CharacterSet word = {{'-', '-'}, {'0', '9'}, {'A', 'Z'}, {'_', '_'}, {'a', 'z'}};
      parts.push_back(builder.Repeat(builder.Character(word), 1, kMaxGapBytes));
    }
  }
}

GrammarBuilder::Piece AddGap(GrammarBuilder& builder) {
  constexpr uint32_t kMaxLineBreaks = 3, kMaxIndentation = 8;
  return builder.Sequence({builder.Repeat(builder.Text("\n"), 0, kMaxLineBreaks),
                           builder.Repeat(builder.Text(" "), 0, kMaxIndentation)});
}

GrammarBuilder::Piece AddFreeText(const std::vector<TextExit>& exits, bool may_end,
                                  GrammarBuilder& builder) {
  return FreeText(exits, builder).Add(may_end);
}

}  // namespace kvasir
