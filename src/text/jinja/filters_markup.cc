// Filters for HTML, XML and URLs.
#include <algorithm>
#include <charconv>
#include <string>
#include <utility>

#include "text/jinja/filters.h"
#include "text/jinja/unicode.h"

namespace kvasir::jinja {
namespace {

// A string that is marked as fit for HTML. Only this file makes one.
struct MarkupObject : StringObject {};

StatusOr<Value> MarkupOf(Runtime& runtime, TracedText text) {
  KV_ASSIGN_OR_RETURN(const Value counted, runtime.String(std::move(text)));
  auto markup = std::make_shared<MarkupObject>();
  markup->text = counted.text();
  return Value::Wrap(Kind::kString, std::move(markup));
}

StatusOr<Value> MarkSafe(Runtime& runtime, const Value& self, const Bound&) {
  KV_ASSIGN_OR_RETURN(TracedText text, runtime.Text(self));
  return MarkupOf(runtime, std::move(text));
}

StatusOr<Value> Escaped(Runtime& runtime, const Value& self) {
  KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(self));
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  TracedText out;
  for (size_t i = 0; i < text.size(); ++i) {
    const char c = text.view()[i];
    std::string_view escaped = text.view().substr(i, 1);
    if (c == '&') escaped = "&amp;";
    if (c == '<') escaped = "&lt;";
    if (c == '>') escaped = "&gt;";
    if (c == '\'') escaped = "&#39;";
    if (c == '"') escaped = "&#34;";
    out.Append(escaped, text.TrustedAt(i));
  }
  return MarkupOf(runtime, std::move(out));
}

StatusOr<Value> ForceEscape(Runtime& runtime, const Value& self, const Bound&) {
  return Escaped(runtime, self);
}

StatusOr<Value> Escape(Runtime& runtime, const Value& self, const Bound&) {
  return IsMarkup(self) ? self : Escaped(runtime, self);
}

// The character that &name; stands for, or 0. Of the named ones only these few are known.
uint32_t CharacterOfEntity(std::string_view name) {
  constexpr std::pair<std::string_view, uint32_t> kNamed[] = {
      {"amp", '&'}, {"lt", '<'}, {"gt", '>'}, {"quot", '"'}, {"apos", '\''}, {"nbsp", 0xa0}};
  for (const auto& [known, character] : kNamed) {
    if (known == name) return character;
  }
  if (!name.starts_with('#')) return 0;
  const bool hex = name.starts_with("#x") || name.starts_with("#X");
  name.remove_prefix(hex ? 2 : 1);
  uint32_t character = 0;
  const char* const end = name.data() + name.size();
  if (std::from_chars(name.data(), end, character, hex ? 16 : 10).ptr != end) return 0;
  return character > 0x10ffff || (character >= 0xd800 && character < 0xe000) ? 0xfffd : character;
}

TracedText Unescaped(const TracedText& text) {
  constexpr size_t kMaxEntityBytes = 10;
  TracedText out;
  size_t done = 0;
  for (size_t at = text.view().find('&'); at != std::string_view::npos;
       at = text.view().find('&', at + 1)) {
    const std::string_view rest = text.view().substr(at + 1, kMaxEntityBytes);
    const size_t size = rest.find(';');
    const uint32_t character =
        size == std::string_view::npos ? 0 : CharacterOfEntity(rest.substr(0, size));
    if (character == 0) continue;
    std::string bytes;
    AppendUtf8(character, &bytes);
    out.AppendSlice(text, done, at);
    out.Append(bytes, false);
    done = at + size + 2;
  }
  out.AppendSlice(text, done, text.size());
  return out;
}

// Drops <tags> and <!-- comments -->, collapses white space and reads entities.
StatusOr<Value> StripTags(Runtime& runtime, const Value& self, const Bound&) {
  KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(self));
  KV_RETURN_IF_ERROR(runtime.SpendOnChars(text.size()));
  const std::string_view bytes = text.view();
  TracedText plain;
  // Once there is no end of a tag or comment, there is none later; searching again for every '<'
  // would be quadratic.
  bool tags_end = true;
  bool comments_end = true;
  for (size_t i = 0; i < bytes.size();) {
    if (bytes[i] == '<') {
      const bool comment = bytes.substr(i, 4) == "<!--";
      bool& may_end = comment ? comments_end : tags_end;
      const size_t close = !may_end  ? std::string_view::npos
                           : comment ? bytes.find("-->", i + 4)
                                     : bytes.find('>', i);
      may_end = close != std::string_view::npos;
      if (close != std::string_view::npos) {
        i = close + (comment ? 3 : 1);
        continue;
      }
    }
    plain.AppendSlice(text, i, i + 1);
    ++i;
  }
  TracedText out;
  const std::string_view view = plain.view();
  for (size_t i = SkipSpaces(view, 0); i < view.size();) {
    size_t end = i;
    while (end < view.size() && !IsSpace(CodePointAt(view, end))) end += CharLength(view, end);
    if (!out.empty()) out.Append(" ", false);
    out.AppendSlice(plain, i, end);
    i = SkipSpaces(view, end);
  }
  return runtime.String(Unescaped(out));
}

void AppendQuoted(const TracedText& text, bool keeps_slash, TracedText* out) {
  for (size_t i = 0; i < text.size(); ++i) {
    const char c = text.view()[i];
    const bool plain = (c >= '0' && c <= '9') || (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') ||
                       c == '_' || c == '.' || c == '-' || c == '~' || (c == '/' && keeps_slash);
    if (plain) {
      out->Append(text.view().substr(i, 1), text.TrustedAt(i));
    } else if (c == ' ' && !keeps_slash) {
      out->Append("+", text.TrustedAt(i));
    } else {
      out->Append(fmt::format("%{:02X}", static_cast<unsigned char>(c)), text.TrustedAt(i));
    }
  }
}

StatusOr<Value> UrlEncode(Runtime& runtime, const Value& self, const Bound&) {
  TracedText out;
  const bool is_query = self.is(Kind::kDict) || self.is(Kind::kSequence);
  if (!is_query) {
    KV_ASSIGN_OR_RETURN(const TracedText text, runtime.Text(self));
    KV_RETURN_IF_ERROR(runtime.Spend(static_cast<int64_t>(text.size())));
    AppendQuoted(text, true, &out);
    return runtime.String(std::move(out));
  }
  std::vector<std::pair<Value, Value>> pairs;
  if (self.is(Kind::kDict)) {
    pairs = self.dict().entries;
  } else {
    KV_ASSIGN_OR_RETURN(const ValueList items, Iterate(runtime, self));
    for (const Value& item : items) {
      KV_ASSIGN_OR_RETURN(const ValueList pair, Iterate(runtime, item));
      if (pair.size() != 2) return InvalidArgument("needs pairs");
      pairs.emplace_back(pair[0], pair[1]);
    }
  }
  for (size_t i = 0; i < pairs.size(); ++i) {
    if (i > 0) out.Append("&", false);
    KV_ASSIGN_OR_RETURN(const TracedText key, runtime.Text(pairs[i].first));
    KV_ASSIGN_OR_RETURN(const TracedText value, runtime.Text(pairs[i].second));
    KV_RETURN_IF_ERROR(runtime.Spend(static_cast<int64_t>(2 + key.size() + value.size())));
    AppendQuoted(key, false, &out);
    out.Append("=", false);
    AppendQuoted(value, false, &out);
  }
  return runtime.String(std::move(out));
}

StatusOr<Value> XmlAttr(Runtime& runtime, const Value& self, const Bound& bound) {
  if (!self.is(Kind::kDict)) return InvalidArgument("needs a dict, not {}", TypeName(self));
  TracedText out;
  for (const auto& [key, value] : self.dict().entries) {
    KV_RETURN_IF_ERROR(runtime.Spend(4));
    if (value.is(Kind::kNone) || value.is(Kind::kUndefined)) continue;
    if (!key.is(Kind::kString) ||
        key.view().find_first_of(" \t\n\v\f\r/>=") != std::string_view::npos) {
      return InvalidArgument("a key is no name of an attribute");
    }
    KV_ASSIGN_OR_RETURN(const Value name, Escape(runtime, key, bound));
    KV_ASSIGN_OR_RETURN(const Value content, Escape(runtime, value, bound));
    if (!out.empty() || bound.Truthy(0, true)) out.Append(" ", false);
    out.Append(name.text());
    out.Append("=\"", false);
    out.Append(content.text());
    out.Append("\"", false);
  }
  return runtime.String(std::move(out));
}

}  // namespace

bool IsMarkup(const Value& value) {
  return value.is(Kind::kString) && dynamic_cast<const MarkupObject*>(value.object()) != nullptr;
}

StatusOr<Value> AddMarkup(Runtime& runtime, const Value& a, const Value& b) {
  TracedText sum;
  for (const Value* const part : {&a, &b}) {
    KV_ASSIGN_OR_RETURN(const Value escaped, IsMarkup(*part) ? *part : Escaped(runtime, *part));
    sum.Append(escaped.text());
  }
  KV_RETURN_IF_ERROR(runtime.SpendOnBytes(sum.size()));
  return MarkupOf(runtime, std::move(sum));
}

const std::vector<NativeEntry>& MarkupFilters() {
  static const std::vector<NativeEntry> kFilters = {
      {"safe", MarkSafe},
      {"escape", Escape},
      {"e", Escape},
      {"forceescape", ForceEscape},
      {"striptags", StripTags},
      {"urlencode", UrlEncode},
      {"xmlattr", XmlAttr, {"autospace"}},
  };
  return kFilters;
}

}  // namespace kvasir::jinja
