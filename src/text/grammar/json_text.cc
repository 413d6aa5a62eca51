#include "text/grammar/json_text.h"

#include <algorithm>
#include <string>
#include <utility>

#include "text/grammar/marked_text.h"
#include "text/grammar/number_range.h"
#include "text/marker.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

using Piece = GrammarBuilder::Piece;
using Spelling = GrammarBuilder::Spelling;

constexpr uint32_t kMaxIndentation = 40;
constexpr size_t kMaxSharedName = 256;  // No other name begins with more bytes of a given one.

}  // namespace

JsonText::JsonText(GrammarBuilder& builder, Notation notation, JsonText* inner)
    : builder_(builder), notation_(std::move(notation)), inner_(inner) {
  quote_ = builder_.Text("\"");
  const Piece blank = builder_.Text(" ");
  const Piece indentation =
      builder_.Choice({builder_.Repeat(blank, 0, kMaxIndentation),
                       builder_.Repeat(builder_.Text("\t"), 1, kMaxIndentation)});
  space_ = builder_.NewRule("space");
  builder_.Define(space_, builder_.Choice({builder_.Empty(), blank,
                                           builder_.Sequence({builder_.Text("\n"), indentation})}));
  comma_ = item_comma_ = builder_.Sequence({builder_.Text(","), space_});
  if (notation_.members.has_value()) {
    gap_ = AddGap(builder_);
    comma_ = builder_.Sequence({builder_.Text(notation_.members->separator), gap_});
    if (has_item_tags()) item_comma_ = comma_;
  }
  colon_ = builder_.Sequence({builder_.Text(":"), builder_.Optional(blank)});
  character_ = builder_.Character(CharacterSet::All(), Spelling::kJson);
  string_ = builder_.AsRule(AnyString());
  const uint32_t max_key_length = has_bare_keys() ? kMaxGapBytes : GrammarBuilder::kUnlimited;
  const Piece key_character =
      has_bare_keys() ? builder_.Character(KeyCharacters(false)) : character_;
  key_rest_ = builder_.Repeat(key_character, 0, max_key_length);
  beyond_ascii_ =
      builder_.Sequence({builder_.Character(CharacterSet::All().Without({{0, 0x7F}})), key_rest_});
  value_ = builder_.NewRule("value");
  const Piece inside = this->inner().value_;
  const Piece members =
      builder_.Repeat(Member(OtherKey({}), inside), 0, GrammarBuilder::kUnlimited, comma_);
  const Piece items = builder_.Repeat(Item(inside), 0, GrammarBuilder::kUnlimited, item_comma_);
  number_ = builder_.AsRule(AddNumber({}, {}, builder_));
  integer_ = builder_.AsRule(AddNumber({}, {.integer = true}, builder_));
  builder_.Define(
      value_, builder_.Choice({Object(members), Array(items), string_, number_,
                               Literal(jinja::Value::Bool(true)),
                               Literal(jinja::Value::Bool(false)), Literal(jinja::Value::None())}));
}

Piece JsonText::AnyString() {
  std::vector<Piece> choices;
  if (notation_.json_strings) {
    choices.push_back(Quoted(builder_.Repeat(character_, 0, GrammarBuilder::kUnlimited)));
  }
  for (const Notation::Quoting& quoting : notation_.quotings) {
    std::vector<TextExit> exits;
    for (const std::string& text : quoting.forbidden) exits.push_back({text, builder_.Never()});
    Piece inside = AddFreeText(exits, /*may_end=*/true, builder_);
    if (quoting.escapes) {
      const Piece escape =
          builder_.Sequence({builder_.Text("\\"), builder_.Character({{' ', '~'}})});
      inside = builder_.Repeat(inside, 1, GrammarBuilder::kUnlimited, escape);
    }
    choices.push_back(Quoted(quoting, inside));
  }
  return builder_.Choice(std::move(choices));
}

Piece JsonText::Quoted(Piece inside) { return builder_.Sequence({quote_, inside, quote_}); }

Piece JsonText::Quoted(const Notation::Quoting& quoting, Piece inside) {
  return builder_.Sequence({builder_.Text(quoting.open), inside, builder_.Text(quoting.close)});
}

Piece JsonText::Key(std::string_view name) {
  return has_bare_keys() ? builder_.Text(name) : inner().Literal(name);
}

Piece JsonText::Member(Piece key, Piece value) {
  if (!notation_.members.has_value()) return builder_.Sequence({key, colon_, value});
  return builder_.Sequence({AddMarker(notation_.members->key, builder_, key), value,
                            AddMarker(notation_.members->close, builder_, key)});
}

Piece JsonText::TypedMember(Piece key, Piece string, Piece other) {
  constexpr uint32_t kMaxTypeLetters = 16;
  const Notation::Members members = notation_.members.value_or(Notation::Members());
  const std::string_view marker = members.key;
  const size_t slot = marker.find(kWordSlot);
  const auto typed = [&](Piece type, Piece value) {
    return builder_.Sequence({type, AddMarker(marker.substr(slot + 1), builder_, key), value});
  };
  const CharacterSet letters = {{'A', 'Z'}, {'a', 'z'}};
  const uint32_t first = static_cast<uint8_t>(members.string_type.front());
  const Piece other_type =
      builder_.Sequence({builder_.Character(letters.Without({{first, first}})),
                         builder_.Repeat(builder_.Character(letters), 0, kMaxTypeLetters)});
  return builder_.Sequence({AddMarker(marker.substr(0, slot), builder_, key),
                            builder_.Choice({typed(builder_.Text(members.string_type), string),
                                             typed(other_type, other)}),
                            AddMarker(members.close, builder_, key)});
}

Piece JsonText::Item(Piece value) {
  return has_item_tags() ? Member(Key(notation_.members->item), value) : value;
}

Piece JsonText::Object(Piece members) {
  if (notation_.members.has_value()) return members;
  return builder_.Sequence({builder_.Text("{"), space_, members, space_, builder_.Text("}")});
}

Piece JsonText::Array(Piece items) {
  if (has_item_tags()) return items;
  return builder_.Sequence({builder_.Text("["), space_, items, space_, builder_.Text("]")});
}

Piece JsonText::Literal(std::string_view text) {
  std::vector<Piece> choices;
  if (notation_.json_strings) choices.push_back(JsonLiteral(text));
  for (const Notation::Quoting& quoting : notation_.quotings) {
    const auto occurs = [&](const std::string& part) {
      return text.find(part) != std::string_view::npos;
    };
    if (std::any_of(quoting.forbidden.begin(), quoting.forbidden.end(), occurs)) continue;
    choices.push_back(Quoted(quoting, builder_.Text(text)));
  }
  return builder_.Choice(std::move(choices));
}

Piece JsonText::JsonLiteral(std::string_view text) {
  std::vector<Piece> parts;
  std::string plain;  // Not yet in `parts`.
  for (size_t i = 0; i < text.size() && builder_.status().ok();) {
    const Utf8Char character = DecodeUtf8(text, i);
    const uint32_t c = character.code_point;
    i += character.length;
    if (c >= 0x20 && c < 0x80 && c != '"' && c != '\\') {
      plain += static_cast<char>(c);
      continue;
    }
    if (!plain.empty()) parts.push_back(builder_.Text(std::exchange(plain, {})));
    parts.push_back(builder_.Character({{c, c}}, Spelling::kJson));
  }
  if (!plain.empty()) parts.push_back(builder_.Text(plain));
  return Quoted(builder_.Sequence(std::move(parts)));
}

Piece JsonText::Literal(const jinja::Value& value) {
  using jinja::Kind;
  if (value.is(Kind::kString)) return Literal(value.view());
  if (value.is(Kind::kBool) || value.is(Kind::kNone)) {
    const char* const truth = IsTruthy(value) ? "true" : "false";
    const Piece word = builder_.Text(value.is(Kind::kNone) ? "null" : truth);
    if (!notation_.python_words) return word;
    return builder_.Choice({word, builder_.Text(jinja::ToText(value).view())});
  }
  if (value.is_number()) {
    const std::string text(jinja::ToText(value).view());
    if (!text.ends_with(".0")) return builder_.Text(text);
    return builder_.Choice({builder_.Text(text), builder_.Text(text.substr(0, text.size() - 2))});
  }
  std::vector<Piece> parts;
  const auto add = [&](Piece comma, Piece part) {
    if (!parts.empty()) parts.push_back(comma);
    parts.push_back(part);
  };
  if (value.is(Kind::kDict)) {
    for (const auto& [name, member] : value.dict().entries) {
      if (!IsPlainKey(name.view())) return builder_.Never();
      add(comma_, Member(Key(name.view()), inner().Literal(member)));
    }
    return Object(builder_.Sequence(std::move(parts)));
  }
  for (const jinja::Value& item : value.items()) add(item_comma_, Item(inner().Literal(item)));
  return Array(builder_.Sequence(std::move(parts)));
}

CharacterSet JsonText::KeyCharacters(bool first) const {
  std::string ends = "\"\\";
  if (has_bare_keys()) {
    const std::string_view marker =
        notation_.members ? std::string_view(notation_.members->key) : "";
    const size_t slot = marker.find(kKeySlot);
    const bool in_tag = slot != 0 && slot != std::string_view::npos;
    ends = first ? "<> /[]" : "<>";
    ends += in_tag ? marker.substr(slot + 1, 1) : "\"'(){},:=";
  }
  std::vector<CharacterSet::Range> ranges = {{0, 0x1F}};
  for (const char c : ends) ranges.push_back({static_cast<uint8_t>(c), static_cast<uint8_t>(c)});
  return CharacterSet::All().Without(CharacterSet::Of(std::move(ranges)));
}

bool JsonText::IsPlainKey(std::string_view name) const {
  if (!has_bare_keys()) return true;
  if (name.empty() || name.size() > kMaxSharedName) return false;
  const auto has_only = [](std::string_view text, const CharacterSet& allowed) {
    std::vector<CharacterSet::Range> bytes;
    for (const char c : text) bytes.push_back({static_cast<uint8_t>(c), static_cast<uint8_t>(c)});
    return CharacterSet::Of(std::move(bytes)).Without(allowed).ranges().empty();
  };
  return has_only(name.substr(0, 1), KeyCharacters(true)) && has_only(name, KeyCharacters(false));
}

Piece JsonText::OtherKey(std::vector<std::string_view> names) {
  if (names.empty() && !has_bare_keys()) return inner().string_;
  if (has_bare_keys()) names.emplace_back();  // A key without quotes cannot be empty.
  std::sort(names.begin(), names.end());
  return builder_.AsRule(has_bare_keys() ? OtherThan(names, 0) : Quoted(OtherThan(names, 0)));
}

// The texts that are not the rest of any of `names` from `offset` on. `names` are sorted and equal up
// to there. Until a text differs from them it has no escapes, which could spell one of the names.
Piece JsonText::OtherThan(const std::vector<std::string_view>& names, size_t offset) {
  if (offset > kMaxSharedName || !builder_.budget().Spend(names.size())) return builder_.Never();
  const CharacterSet plain = KeyCharacters(/*first=*/offset == 0);
  CharacterSet others = plain;
  std::vector<Piece> choices;
  if (names.front().size() > offset) choices.push_back(builder_.Empty());
  for (size_t i = 0; i < names.size();) {
    if (names[i].size() <= offset) {
      ++i;
      continue;
    }
    const Utf8Char character = DecodeUtf8(names[i], offset);
    const std::string_view start = names[i].substr(0, offset + character.length);
    std::vector<std::string_view> same;
    for (; i < names.size() && names[i].substr(0, start.size()) == start; ++i) {
      same.push_back(names[i]);
    }
    const CharacterSet one = {{character.code_point, character.code_point}};
    if (CharacterSet(one).Without(plain).ranges().size() == 1) continue;  // Needs an escape.
    others = others.Without(one);
    choices.push_back(
        builder_.Sequence({builder_.Character(one), OtherThan(same, offset + character.length)}));
  }
  // The characters beyond ASCII take many instructions, so all places share them if they can.
  if (plain.Without(others).Without({{0, 0x7F}}).ranges().empty()) {
    others = others.Without({{0x80, 0x10FFFF}});
    choices.push_back(beyond_ascii_);
  }
  choices.push_back(builder_.Sequence({builder_.Character(others), key_rest_}));
  return builder_.Choice(std::move(choices));
}

}  // namespace kvasir
