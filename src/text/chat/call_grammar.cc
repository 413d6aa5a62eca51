#include "text/chat/call_grammar.h"

#include <fmt/core.h>

#include <algorithm>
#include <map>
#include <memory>
#include <utility>

#include "text/chat/call_json.h"
#include "text/chat/call_members.h"
#include "text/grammar/json_schema.h"
#include "text/grammar/marked_text.h"
#include "text/grammar/notation.h"
#include "text/marker.h"

namespace kvasir {
namespace {

// The notations of the arguments as a whole, of their values, and of what stands inside those. They
// allow only texts that MemberReader reads back as the same values.
std::vector<Notation> NotationsOf(const CallForm& form) {
  if (form.syntax != CallForm::Syntax::kMembers) return {Notation{.sorted_keys = form.sorted_keys}};
  const MemberSyntax& members = form.members;
  const std::string& quote = members.quote;
  Notation inner = {.quotings = {{"'", "'", {"'", "\\"}, /*escapes=*/true}}, .python_words = true};
  if (HasOwnLiterals(members)) {
    inner = {.json_strings = false,
             .quotings = {{quote, quote, {quote}}},
             .python_words = true,
             .bare_keys = true,
             .sorted_keys = true};
  }
  Notation value = inner;
  const std::string close = members.pad + std::string(BeforeFirstSlot(members.close));
  if (quote.empty()) {
    value.json_strings = false;
    value.quotings = {{"", "", {members.cdata ? "<" : close}}};
    if (members.cdata) {
      const std::string end(kCdataClose);
      value.quotings.push_back({std::string(kCdataOpen), end, {end}});
    }
  } else if (!members.escapes && !HasOwnLiterals(members)) {
    const std::string ends_call = quote + std::string(TrimLeft(form.close).substr(0, 1));
    value.json_strings = quote != "\"";
    value.quotings = {{quote, quote, {quote + close}}};
    if (close.empty()) value.quotings.front().forbidden = {quote + members.separator, ends_call};
  }
  Notation outer = inner;
  outer.members = {members.key + members.pad, members.pad + members.close, members.separator,
                   members.item, members.string_type};
  if (members.item.empty()) return {outer, value, inner};
  value.members = outer.members;
  value.quotings.front().forbidden.emplace_back(BeforeFirstSlot(members.key));
  return {value};
}

class CallGrammar {
 public:
  using Piece = GrammarBuilder::Piece;

  CallGrammar(const CallGrammarOptions& options, size_t* unenforced_count)
      : options_(options),
        format_(options.format),
        start_(FindAnswerStart(options.format, options.prompt_end)),
        unenforced_count_(unenforced_count),
        budget_("compiling the grammar", Grammar::kMaxSteps, options.stop),
        builder_(&budget_),
        gap_(AddGap(builder_)),
        text_(builder_.NewRule("text")),
        part_(builder_.NewRule("part")) {}

  StatusOr<Grammar::Shared> Compile() {
    for (const CallForm& form : format_.calls) {
      Piece calls = builder_.Never();
      if (form.written && !options_.tools.empty()) {
        KV_ASSIGN_OR_RETURN(calls, AddCalls(form));
      }
      calls_.push_back(calls);
    }
    if (options_.content.has_value() && !options_.must_call) {
      KV_ASSIGN_OR_RETURN(const auto pieces, AddJsonSchemas({{*options_.content}}, builder_));
      content_ = pieces.front();
    }
    if (options_.fixed != nullptr) {
      KV_ASSIGN_OR_RETURN(content_, options_.fixed->source()->AddTo(builder_));
    }
    const Piece thoughts = Thoughts();
    if (has_free_text()) builder_.Define(text_, FreeText(/*at_start=*/false, builder_.Never()));
    builder_.Define(part_, Part(format_.channels ? thoughts : builder_.Never()));
    const Piece first_thoughts = start_.may_think ? thoughts : builder_.Never();
    Piece root = options_.fixed != nullptr ? FixedPart(first_thoughts, /*after_marker=*/false)
                                           : Part(first_thoughts);
    if (start_.in_thoughts) root = thoughts;
    if (!start_.written.empty()) root = Behind(start_.written);
    KV_ASSIGN_OR_RETURN(GrammarProgram program, builder_.Build(root));
    return std::make_shared<const Grammar>(std::move(program), budget_.spent());
  }

 private:
  bool has_free_text() const { return !options_.must_call && !content_.has_value(); }

  Piece Then(std::string_view marker, Piece rest) {
    return builder_.Sequence({AddMarker(marker, builder_), rest});
  }

  static std::string NameIn(const CallForm& form, const std::string& name) {
    std::string quoted;
    AppendJsonCharacters(name, &quoted);
    return HasNameInJson(form) ? quoted : name;
  }

  // The arguments of each tool. All forms with one syntax share them.
  StatusOr<const std::vector<Piece>*> Arguments(const CallForm& form) {
    std::vector<Piece>& pieces =
        arguments_[form.syntax == CallForm::Syntax::kMembers ? form.members.key : ""];
    if (!pieces.empty()) return &pieces;
    std::vector<SchemaSource> schemas;
    size_t count = 0;
    for (const CallGrammarOptions::Tool& tool : options_.tools) {
      schemas.push_back({tool.parameters, fmt::format("the parameters of '{}'", tool.name),
                         tool.strict ? nullptr : &count});
    }
    KV_ASSIGN_OR_RETURN(pieces, AddJsonSchemas(schemas, builder_, NotationsOf(form)));
    if (arguments_.size() == 1 && unenforced_count_ != nullptr) *unenforced_count_ += count;
    for (Piece& piece : pieces) piece = builder_.AsRule(piece);
    return &pieces;
  }

  // What follows `form.open`, up to the end of the answer.
  StatusOr<Piece> AddCalls(const CallForm& form) {
    KV_ASSIGN_OR_RETURN(const std::vector<Piece>* const arguments, Arguments(form));
    // Templates differ in the white space around members, most of all if there are none.
    const bool has_gaps = !form.members.close.empty();
    const Piece gap = has_gaps ? gap_ : builder_.Empty();
    const auto joined = [&](std::string_view marker) {
      return has_gaps ? TrimLeft(marker) : marker;
    };
    std::vector<Piece> choices;
    for (size_t i = 0; i < options_.tools.size(); ++i) {
      const Piece name = builder_.Text(NameIn(form, options_.tools[i].name));
      choices.push_back(
          builder_.Sequence({AddMarker(form.head, builder_, name), gap, (*arguments)[i]}));
    }
    const bool several = options_.parallel && form.between.has_value();
    const Piece between = AddMarker(joined(form.between.value_or("")), builder_);
    const Piece call =
        builder_.Sequence({builder_.AsRule(builder_.Choice(std::move(choices))), gap});
    const Piece calls = builder_.Repeat(call, 1, several ? GrammarBuilder::kUnlimited : 1, between);
    // The end of the turn is not required: a token that ends the answer is never followed as text.
    Piece end = builder_.Empty();
    const std::vector<std::string_view> units = UnitsOf(form.turn_end);
    for (size_t i = units.size(); i-- > 0;) end = builder_.Optional(Then(units[i], end));
    // Text may follow a call. Otherwise a model that wants to go on would have to call again.
    if (has_free_text() && options_.parallel && !form.at_start) end = builder_.Choice({end, part_});
    const std::string_view close = joined(form.close);
    const std::vector<std::string_view> closing = UnitsOf(close);
    // The last tag may be that token too. Members need the first one to be known as complete.
    const bool may_be_end = !closing.empty() && IsTag(closing.back()) &&
                            (ThroughFirstTag(close) != close || (units.empty() && !has_gaps));
    const std::string_view last = may_be_end ? closing.back() : "";
    end = may_be_end ? builder_.Optional(Then(last, end)) : end;
    return builder_.AsRule(
        builder_.Sequence({calls, Then(close.substr(0, close.size() - last.size()), end)}));
  }

  // The calls of form i, where the first `size` bytes of its marker have been written.
  Piece CallsBehind(size_t i, size_t size) {
    return Then(std::string_view(format_.calls[i].open).substr(size), calls_[i]);
  }

  // What stands in a text, and behind it.
  Piece Content() {
    if (has_free_text()) return text_;
    if (!content_.has_value()) return builder_.Never();
    return builder_.Sequence({*content_, builder_.Optional(builder_.Text(format_.text.close))});
  }

  // The answer, if the prompt ends with the beginning of its first marker.
  Piece Behind(std::string_view written) {
    std::vector<Piece> choices;
    for (size_t i = 0; i < calls_.size(); ++i) {
      if (format_.calls[i].open.starts_with(written))
        choices.push_back(CallsBehind(i, written.size()));
    }
    const std::string_view open = format_.text.open;
    choices.push_back(
        Then(open.starts_with(written) ? open.substr(written.size()) : "", Content()));
    return builder_.Choice(std::move(choices));
  }

  // What follows the marker that opens thoughts. The whole marker of a call ends them too.
  Piece Thoughts() {
    if (format_.thoughts.open.empty()) return builder_.Never();
    std::vector<TextExit> exits = {{format_.thoughts.close, part_}};
    for (size_t i = 0; i < calls_.size() && restricts_calls(); ++i) {
      const CallForm& form = format_.calls[i];
      const std::string fixed(BeforeFirstSlot(form.open));
      if (!EndsThoughts(form)) continue;
      exits.push_back({fixed, CallsBehind(i, fixed.size())});
    }
    return AddFreeText(exits, /*may_end=*/false, builder_);
  }

  bool restricts_calls() const { return !options_.tools.empty() || !options_.withheld.empty(); }

  // The answer from a place where a part of it begins. `thoughts` is Never if they cannot come.
  Piece Part(Piece thoughts) {
    if (has_free_text()) return FreeText(/*at_start=*/true, thoughts);
    if (options_.fixed != nullptr) return FixedPart(thoughts, /*after_marker=*/true);
    std::vector<Piece> choices;
    for (size_t i = 0; i < calls_.size(); ++i) choices.push_back(CallsBehind(i, 0));
    const auto optional = [&](std::string_view marker) {
      return marker.empty() ? builder_.Empty() : builder_.Optional(Then(marker, gap_));
    };
    // Some models close thoughts and text that they have not opened, or that are empty.
    const Piece no_thoughts =
        format_.channels ? builder_.Empty() : optional(format_.thoughts.close);
    const Piece no_text =
        format_.channels || format_.text.open.empty()
            ? builder_.Empty()
            : builder_.Sequence({optional(format_.text.open), optional(format_.text.close)});
    const Piece answer =
        builder_.Choice({builder_.Sequence({no_text, builder_.Choice(std::move(choices))}),
                         builder_.Sequence({optional(format_.text.open), Content()})});
    const Piece any = builder_.Choice(
        {Then(format_.thoughts.open, thoughts), builder_.Sequence({no_thoughts, answer})});
    // White space before a bare JSON answer would be content.
    return builder_.Sequence(
        {content_.has_value() && format_.thoughts.open.empty() ? builder_.Empty() : gap_, any});
  }

  // Unlike JSON, such a text would be changed by white space before it. So line breaks may precede
  // it only where the parser drops them: behind a marker, unless the text may begin with one.
  Piece FixedPart(Piece thoughts, bool after_marker) {
    const bool has_own = options_.fixed->source()->first_blanks.find('\n') != std::string::npos;
    const Piece gap = has_own ? builder_.Empty() : builder_.Repeat(builder_.Text("\n"), 0, 3);
    const Piece behind = builder_.Sequence({gap, Content()});
    const Piece text =
        format_.text.open.empty() ? builder_.Never() : Then(format_.text.open, behind);
    const Piece marked = builder_.Choice({Then(format_.thoughts.open, thoughts), text});
    return builder_.Choice({builder_.Sequence({gap_, marked}), after_marker ? behind : Content()});
  }

  // Any text in which the beginning of a call leads to a valid call.
  Piece FreeText(bool at_start, Piece thoughts) {
    std::vector<TextExit> exits;
    const auto add = [&](std::string_view marker, Piece then, bool only_at_start) {
      if (marker.empty() || (only_at_start && !at_start)) return;
      exits.push_back({std::string(marker), then, only_at_start});
    };
    if (thoughts != builder_.Never()) add(format_.thoughts.open, thoughts, true);
    if (thoughts != builder_.Never() || format_.channels)
      add(format_.thoughts.close, part_, !format_.channels);
    add(format_.text.open, text_, format_.channels);
    add(format_.preamble, text_, true);
    for (size_t i = 0; i < calls_.size(); ++i) {
      const CallForm& form = format_.calls[i];
      const std::string_view trigger = TriggerOf(format_, form);
      const bool is_bare = form.at_start && !format_.channels;
      if (!form.written && !BeginsWithTag(form)) continue;
      if (!trigger.empty() && !(is_bare && options_.tools.empty())) {
        add(trigger, CallsBehind(i, trigger.size()), form.at_start);
        continue;
      }
      // An answer may well be JSON, so only the name of a tool makes it a call.
      if (form.head.empty()) continue;
      for (const std::string& name : options_.withheld) {
        add(form.open + NameIn(form, name) + form.head.substr(1, 1), builder_.Never(), true);
      }
    }
    return AddFreeText(exits, /*may_end=*/true, builder_);
  }

  const CallGrammarOptions& options_;
  const AnswerFormat& format_;
  const AnswerStart start_;
  size_t* const unenforced_count_;
  WorkBudget budget_;
  GrammarBuilder builder_;
  const Piece gap_;
  const Piece text_;  // Free text that has begun.
  const Piece part_;  // What follows thoughts, calls or a message.
  std::map<std::string, std::vector<Piece>> arguments_;  // By the marker of a key; JSON has none.
  std::vector<Piece> calls_;                             // By form, as AddCalls returns them.
  std::optional<Piece> content_;
};

// A text that two options share only if they have the same grammar, for one model. nullopt if it
// would be too long for the cache.
std::optional<std::string> CacheKeyOf(const CallGrammarOptions& options) {
  const AnswerStart start = FindAnswerStart(options.format, options.prompt_end);
  std::string key =
      fmt::format("calls {} {} {} {} {} {}\n", options.format.thoughts.close, start.in_thoughts,
                  start.may_think, start.written, options.must_call, options.parallel);
  // A model may have two templates.
  if (!options.format.calls.empty())
    key +=
        fmt::format("{}{}\n", options.format.calls.front().open, options.format.calls.front().head);
  const auto add = [&](std::string_view role, std::string_view name, const jinja::Value& schema) {
    if (key.size() + name.size() + static_cast<size_t>(schema.weight()) >
        GrammarCache::kMaxKeyBytes)
      return false;
    key += fmt::format("{} {} {} {}\n", role, name.size(), name, jinja::ToText(schema).view());
    return true;
  };
  for (const CallGrammarOptions::Tool& tool : options.tools) {
    if (!add(tool.strict ? "strict" : "lax", tool.name, tool.parameters)) return std::nullopt;
  }
  for (const std::string& name : options.withheld) {
    if (!add("withheld", name, jinja::Value::None())) return std::nullopt;
  }
  if (options.content.has_value() && !add("content", "", *options.content)) return std::nullopt;
  if (options.fixed == nullptr) return key;
  const GrammarSource& source = *options.fixed->source();
  key += fmt::format("fixed {}\n", static_cast<int>(source.kind));
  for (const std::string& text : source.texts) {
    if (!add("text", text, jinja::Value::None())) return std::nullopt;
  }
  return key;
}

}  // namespace

StatusOr<Grammar::Shared> MakeCallGrammar(const CallGrammarOptions& options, GrammarCache* cache,
                                          size_t* unenforced_count) {
  const auto compile = [&]() -> StatusOr<Grammar::Shared> {
    StatusOr<Grammar::Shared> grammar = CallGrammar(options, unenforced_count).Compile();
    if (grammar.ok() || grammar.status().code() == StatusCode::kCancelled) return grammar;
    // Schemas that are too large together, or that allow no value, cannot be enforced either.
    CallGrammarOptions loose = options;
    size_t count = 0;
    for (CallGrammarOptions::Tool& tool : loose.tools) {
      if (tool.strict) continue;
      tool.parameters = jinja::Value::Dict({{"type", jinja::Value::String("object", false)}});
      ++count;
    }
    if (count == 0) return grammar;
    if (unenforced_count != nullptr) *unenforced_count += count;
    return CallGrammar(loose, nullptr).Compile();
  };
  std::optional<std::string> key = cache == nullptr ? std::nullopt : CacheKeyOf(options);
  return key.has_value() ? cache->Get(*std::move(key), compile) : compile();
}

}  // namespace kvasir
