// JsonText: the parts of JSON texts that do not depend on a schema, as pieces of a grammar. With
// another notation (notation.h), the parts that stand for them there.
// Thread: one.
#ifndef KVASIR_TEXT_GRAMMAR_JSON_TEXT_H_
#define KVASIR_TEXT_GRAMMAR_JSON_TEXT_H_

#include <string_view>
#include <vector>

#include "base/status.h"
#include "text/grammar/notation.h"
#include "text/grammar/program.h"
#include "text/jinja/value.h"

namespace kvasir {

class JsonText {
 public:
  using Piece = GrammarBuilder::Piece;
  // `inner` writes what stands inside objects and arrays, and must outlive this object. If it is
  // nullptr, this object does.
  explicit JsonText(GrammarBuilder& builder, Notation notation = {}, JsonText* inner = nullptr);

  const Notation& notation() const { return notation_; }
  JsonText& inner() { return inner_ == nullptr ? *this : *inner_; }
  bool has_bare_keys() const { return notation_.bare_keys || notation_.members.has_value(); }
  bool has_bare_strings() const {
    return !notation_.quotings.empty() && notation_.quotings.front().open.empty();
  }
  bool has_item_tags() const { return notation_.members && !notation_.members->item.empty(); }
  bool has_type_words() const {
    return notation_.members && !notation_.members->string_type.empty();
  }
  // The characters that may stand in a key as themselves.
  CharacterSet KeyCharacters(bool first) const;
  // Whether a reader finds the end of this key without knowing it.
  bool IsPlainKey(std::string_view name) const;

  Piece comma() const { return comma_; }            // Between members, with the space after it.
  Piece item_comma() const { return item_comma_; }  // Between items.
  Piece string() const { return string_; }          // Any string.
  Piece number() const { return number_; }          // Any number.
  Piece integer() const { return integer_; }        // Any integer.
  Piece value() const { return value_; }            // Any value.

  Piece Quoted(Piece inside);
  Piece Quoted(const Notation::Quoting& quoting, Piece inside);
  // Exactly this string, or this value as ParseJson returns it.
  Piece Literal(std::string_view text);
  Piece Literal(const jinja::Value& value);
  Piece Key(std::string_view name);
  // Any key that is none of `names`.
  Piece OtherKey(std::vector<std::string_view> names);
  Piece Member(Piece key, Piece value);
  // A member that has `string` if its key names that type, and otherwise `other`.
  // REQUIRES: has_type_words().
  Piece TypedMember(Piece key, Piece string, Piece other);
  Piece Item(Piece value);
  Piece Object(Piece members);
  Piece Array(Piece items);

 private:
  Piece AnyString();
  Piece JsonLiteral(std::string_view text);
  Piece OtherThan(const std::vector<std::string_view>& names, size_t offset);

  GrammarBuilder& builder_;
  const Notation notation_;
  JsonText* const inner_;
  Piece quote_, space_, comma_, item_comma_, colon_, character_, string_, number_, integer_, value_;
  Piece key_rest_, beyond_ascii_;  // Any rest of a key, and one that begins beyond ASCII.
  Piece gap_{};                    // Set if the notation has members.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_JSON_TEXT_H_
