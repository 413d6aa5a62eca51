#include "text/grammar/json_text.h"

#include <algorithm>
#include <string>
#include <utility>

#include "text/grammar/number_range.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

using Piece = GrammarBuilder::Piece;
using Spelling = GrammarBuilder::Spelling;

constexpr uint32_t kMaxIndentation = 40;
constexpr size_t kMaxSharedName = 256;  // No other name begins with more bytes of a given one.

}  // namespace

JsonText::JsonText(GrammarBuilder& builder) : builder_(builder) {
  quote_ = builder_.Text("\"");
  const Piece blank = builder_.Text(" ");
  const Piece indentation =
      builder_.Choice({builder_.Repeat(blank, 0, kMaxIndentation),
                       builder_.Repeat(builder_.Text("\t"), 1, kMaxIndentation)});
  space_ = builder_.NewRule("space");
  builder_.Define(space_, builder_.Choice({builder_.Empty(), blank,
                                           builder_.Sequence({builder_.Text("\n"), indentation})}));
  comma_ = builder_.Sequence({builder_.Text(","), space_});
  colon_ = builder_.Sequence({builder_.Text(":"), builder_.Optional(blank)});
  character_ = builder_.Character(CharacterSet::All(), Spelling::kJson);
  string_ = builder_.NewRule("string");
  builder_.Define(string_, Quoted(builder_.Repeat(character_, 0, GrammarBuilder::kUnlimited)));
  value_ = builder_.NewRule("value");
  const Piece members =
      builder_.Repeat(Member(string_, value_), 0, GrammarBuilder::kUnlimited, comma_);
  const Piece items = builder_.Repeat(value_, 0, GrammarBuilder::kUnlimited, comma_);
  number_ = builder_.NewRule("number");
  builder_.Define(number_, AddNumber({}, builder_));
  integer_ = builder_.NewRule("integer");
  builder_.Define(integer_, AddInteger({}, builder_));
  builder_.Define(value_, builder_.Choice({Object(members), Array(items), string_, number_,
                                           builder_.Text("true"), builder_.Text("false"),
                                           builder_.Text("null")}));
}

Piece JsonText::Quoted(Piece inside) { return builder_.Sequence({quote_, inside, quote_}); }

Piece JsonText::Member(Piece name, Piece value) { return builder_.Sequence({name, colon_, value}); }

Piece JsonText::Object(Piece members) {
  return builder_.Sequence({builder_.Text("{"), space_, members, space_, builder_.Text("}")});
}

Piece JsonText::Array(Piece items) {
  return builder_.Sequence({builder_.Text("["), space_, items, space_, builder_.Text("]")});
}

Piece JsonText::Literal(std::string_view text) {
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
  if (value.is(Kind::kBool)) return builder_.Text(value.as_bool() ? "true" : "false");
  if (value.is(Kind::kNone)) return builder_.Text("null");
  if (value.is_number()) return builder_.Text(jinja::ToText(value).view());
  std::vector<Piece> parts;
  const auto add = [&](Piece part) {
    if (!parts.empty()) parts.push_back(comma_);
    parts.push_back(part);
  };
  if (value.is(Kind::kDict)) {
    for (const auto& [name, member] : value.dict().entries) {
      add(Member(Literal(name.view()), Literal(member)));
    }
    return Object(builder_.Sequence(std::move(parts)));
  }
  for (const jinja::Value& item : value.items()) add(Literal(item));
  return Array(builder_.Sequence(std::move(parts)));
}

Piece JsonText::OtherName(std::vector<std::string_view> names) {
  if (names.empty()) return string_;
  std::sort(names.begin(), names.end());
  return Quoted(OtherThan(names, 0));
}

// The texts that are not the rest of any of `names` from `offset` on. `names` are sorted and equal up
// to there. Characters are written as themselves: an escape could spell one of the names.
Piece JsonText::OtherThan(const std::vector<std::string_view>& names, size_t offset) {
  if (offset > kMaxSharedName || !builder_.budget().Spend(names.size())) return builder_.Never();
  const CharacterSet plain = CharacterSet::All().Without({{0, 0x1F}, {'"', '"'}, {'\\', '\\'}});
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
  const Piece any = builder_.Repeat(builder_.Character(plain), 0, GrammarBuilder::kUnlimited);
  choices.push_back(builder_.Sequence({builder_.Character(others), any}));
  return builder_.Choice(std::move(choices));
}

}  // namespace kvasir
