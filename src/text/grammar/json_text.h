// JsonText: the parts of JSON texts that do not depend on a schema, as pieces of a grammar.
// Thread: one.
#ifndef KVASIR_TEXT_GRAMMAR_JSON_TEXT_H_
#define KVASIR_TEXT_GRAMMAR_JSON_TEXT_H_

#include <string_view>
#include <vector>

#include "base/status.h"
#include "text/grammar/program.h"
#include "text/jinja/value.h"

namespace kvasir {

class JsonText {
 public:
  using Piece = GrammarBuilder::Piece;
  explicit JsonText(GrammarBuilder& builder);

  Piece space() const { return space_; }      // After "{", "[" and ",", before "}" and "]".
  Piece comma() const { return comma_; }      // With the space after it.
  Piece string() const { return string_; }    // Any string.
  Piece number() const { return number_; }    // Any number.
  Piece integer() const { return integer_; }  // Any integer.
  Piece value() const { return value_; }      // Any value.
  Piece character() const { return character_; }

  Piece Quoted(Piece inside);
  // Exactly this string, or this value as ParseJson returns it.
  Piece Literal(std::string_view text);
  Piece Literal(const jinja::Value& value);
  // `name` is a piece for the quoted key.
  Piece Member(Piece name, Piece value);
  Piece Object(Piece members);
  Piece Array(Piece items);
  // Any string that is none of `names`.
  Piece OtherName(std::vector<std::string_view> names);

 private:
  Piece OtherThan(const std::vector<std::string_view>& names, size_t offset);

  GrammarBuilder& builder_;
  Piece quote_, space_, comma_, colon_, character_, string_, number_, integer_, value_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_JSON_TEXT_H_
