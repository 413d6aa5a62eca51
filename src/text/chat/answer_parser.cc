#include "text/chat/answer_parser.h"

#include <algorithm>
#include <utility>

#include "text/chat/harmony.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"

namespace kvasir {
namespace {

constexpr size_t kPieceBytes = 4096;

// The length of `text` without up to kMaxGapBytes of white space at its end.
size_t WithoutSpace(std::string_view text) {
  const size_t kept = text.size() - std::min(text.size(), kMaxGapBytes);
  return kept + TrimRight(text.substr(kept)).size();
}

// MatchMarker for thoughts and texts. The answer may also be cut off behind the marker's first tag,
// which is usually a control token and so no text.
MarkerMatch MatchPartMarker(const MarkedText& text, size_t at, std::string_view marker) {
  const std::string_view rest = text.bytes.substr(at);
  if (text.ended && marker.starts_with(rest) && rest.size() >= ThroughFirstTag(marker).size()) {
    return {Fit::kYes, text.bytes.size()};
  }
  return MatchMarker(text, at, marker);
}

// Whether the model means a call when it writes `form`, even of a tool that was not offered. Other
// forms are also those of code or data in an answer.
bool TakesAnyName(const CallForm& form) {
  if (BeginsWithTag(form)) return true;
  return form.syntax == CallForm::Syntax::kWholeJson ? form.open.empty()
                                                     : form.written && !form.open.empty();
}

// Whether the model's own form has tags, and no form reads bare JSON.
bool NeedsTags(const AnswerFormat& format) {
  return !format.calls.empty() && (format.channels || BeginsWithTag(format.calls.front())) &&
         std::ranges::none_of(format.calls, [](const CallForm& form) { return form.open.empty(); });
}

// Nine letters and digits that follow from `seed` by splitmix64.
std::string CallId(uint64_t seed) {
  constexpr std::string_view kDigits =
      "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
  seed = (seed ^ (seed >> 30)) * 0xBF58476D1CE4E5B9u;
  seed = (seed ^ (seed >> 27)) * 0x94D049BB133111EBu;
  seed ^= seed >> 31;
  std::string id;
  for (int i = 0; i < 9; ++i, seed /= kDigits.size()) id += kDigits[seed % kDigits.size()];
  return id;
}

}  // namespace

std::string_view AnswerParser::EndOfPrompt(std::string_view prompt) {
  constexpr size_t kBytes = 128;
  return prompt.substr(prompt.size() - std::min(prompt.size(), kBytes));
}

AnswerParser::AnswerParser(Options options) : options_(std::move(options)) {
  const AnswerStart start = FindAnswerStart(options_.format, options_.prompt_end);
  if (start.in_thoughts) state_ = State::kThoughts;
  after_marker_ = start.in_thoughts;
  may_think_ = !options_.format.thoughts.open.empty();
  pending_ = start.written;
  hidden_ = pending_.size();
  // JSON around a name is read as a whole, unless its members are known to come in order.
  std::erase_if(options_.format.calls, [this](const CallForm& form) {
    return options_.tools.empty() || (options_.guaranteed ? !form.written : form.has_whole_json);
  });
  options_.parameters.resize(options_.tools.size());
  for (const std::string& name : options_.tools) {
    AppendJsonCharacters(name, &quoted_tools_.emplace_back());
  }
  if (NeedsTags(options_.format) && !options_.strict && options_.begun.empty()) bare_.emplace();
  if (!options_.begun.empty()) SkipBegun(std::exchange(options_.begun, {}));
  streams_ = true;
}

void AnswerParser::SkipBegun(std::string_view begun) {
  std::vector<AnswerEvent> events = Feed(begun);
  hidden_ = pending_.size();
  const bool in_call = options_.guaranteed && state_ == State::kArguments;
  call_count_ = in_call ? 1 : 0;
  if (!in_call) return;
  for (AnswerEvent& event : events) {
    if (event.kind == AnswerEvent::Kind::kCallBegin) events_.clear();
    event.call = 0;
    events_.push_back(std::move(event));
  }
}

std::vector<AnswerEvent> AnswerParser::Feed(std::string_view text) {
  // What is decided is cut off at the beginning of pending_, so that must stay short.
  do {
    pending_ += text.substr(0, kPieceBytes);
    text.remove_prefix(std::min(text.size(), kPieceBytes));
    while (Step()) {
    }
  } while (!text.empty());
  if (ended_) EndExample(/*is_before_prose=*/false);
  if (!example_.has_value()) return std::exchange(events_, {});
  const auto held =
      events_.begin() + static_cast<ptrdiff_t>(std::exchange(example_->first_event, 0));
  std::vector<AnswerEvent> certain(events_.begin(), held);
  events_.erase(events_.begin(), held);
  return certain;
}

std::vector<AnswerEvent> AnswerParser::Finish(bool cut) {
  cut_ = cut;
  if (cut_ && IsInCallMarker()) state_ = State::kCutOff;
  ended_ = true;
  return Feed({});
}

bool AnswerParser::IsInCallMarker() const {
  if (state_ != State::kText || scanned_ == pending_.size()) return state_ == State::kAfterCall;
  const Found found = FindCall(scanned_);
  if (found.match.fit != Fit::kUndecided) return false;
  const CallForm& form = options_.format.calls[found.form];
  return BeginsWithTag(form) &&
         std::string_view(pending_).substr(scanned_).starts_with(TriggerOf(options_.format, form));
}

bool AnswerParser::Step() {
  switch (state_) {
    case State::kText:
      return StepText();
    case State::kThoughts:
      return StepThoughts();
    case State::kArguments:
      return StepArguments();
    case State::kAfterCall:
      return StepAfterCall();
    case State::kClose:
      return StepClose();
    case State::kCutOff:  // What is left of a call is no content.
      Drop(pending_.size());
      break;
  }
  return false;
}

bool AnswerParser::StepText() {
  if (after_marker_) DropSpace();
  const AnswerFormat& format = options_.format;
  for (; scanned_ < pending_.size(); ++scanned_) {
    if (IsBlank(pending_[scanned_])) continue;
    if (TakeBareCalls() != Fit::kNo) return false;
    Found found = FindCall(scanned_);
    // A bare list of calls begins as the marker [THINK] does, and ">>>all" names no tool.
    const bool may_be_marker =
        found.match.fit == Fit::kNo ||
        (!found.match.other_name.empty() && !BeginsWithTag(format.calls[found.form])) ||
        (pending_[scanned_] == '[' && format.calls[found.form].open.empty());
    if (may_be_marker && failed_forms_ == 0) {
      if (const Found marker = FindMarker(scanned_); marker.match.fit != Fit::kNo) found = marker;
    }
    if (found.match.fit == Fit::kNo) {
      at_start_ = false;
      bare_.reset();
      if (std::exchange(failed_forms_, 0) == 0) continue;
      // Only what follows a failed call may contain another, so that no text is searched twice.
      Emit(AnswerEvent::Kind::kContent, std::exchange(failed_end_, 0));
      return true;
    }
    // The match points into pending_, which Emit changes.
    const std::string other_name(found.match.other_name);
    found.match.other_name = other_name;
    const size_t before = failed_forms_ > 0 ? 0 : WithoutSpace({pending_.data(), scanned_});
    Emit(AnswerEvent::Kind::kContent, before);
    if (found.match.fit == Fit::kUndecided) return false;
    found.match.end -= before;
    state_ = found.next;
    if (state_ == State::kArguments) {
      is_first_ = true;
      HoldIfInCode(format.calls[found.form]);
      BeginArguments(found);
      return true;
    }
    EndExample(/*is_before_prose=*/false);
    Drop(found.match.end);
    code_ = {};
    at_start_ = found.ends_part;
    may_think_ = format.channels || (found.ends_part && may_think_);
    return true;
  }
  // White space is held back if a marker may follow it.
  const bool has_markers = !format.calls.empty() || !format.text.open.empty() ||
                           !format.text.close.empty() || (at_start_ && may_think_);
  Emit(AnswerEvent::Kind::kContent,
       has_markers && !ended_ ? WithoutSpace(pending_) : pending_.size());
  return false;
}

// A call begins at scanned_, after white space.
void AnswerParser::HoldIfInCode(const CallForm& form) {
  const bool has_own_fence = form.open == "```json";
  for (const char byte : pending_.substr(0, scanned_) + ' ') code_.Add(byte);
  if (!code_.in_code() && !has_own_fence) return EndExample(/*is_before_prose=*/false);
  if (!example_.has_value() && verdict_ != Verdict::kCalls && streams_ && hidden_ == 0)
    example_ = Example{events_.size(), call_count_, has_own_fence};
}

void AnswerParser::FollowCode(std::string_view content) {
  if (example_.has_value() && example_->earlier_calls == call_count_) example_.reset();
  for (const char byte : content) {
    code_.Add(byte);
    const bool is_word = IsWordByte(byte) || static_cast<uint8_t>(byte) >= 0x80;
    if (is_word && !code_.in_code()) EndExample(/*is_before_prose=*/true, content);
  }
}

// Releases the events that were held back, or replaces them by the text that they were read from.
// `last_content` has its event already, but has not been consumed.
void AnswerParser::EndExample(bool is_before_prose, std::string_view last_content) {
  std::optional<Example> example = std::exchange(example_, std::nullopt);
  if (!example.has_value() || example->earlier_calls == call_count_) return;
  // A backtick that its line does not close was a stray one, and says nothing about other calls.
  const bool was_code = code_.in_code() || code_.is_closed() || example->has_own_fence;
  if (verdict_ == Verdict::kNone && was_code)
    verdict_ = is_before_prose ? Verdict::kText : Verdict::kCalls;
  if (verdict_ != Verdict::kText) return;
  events_.resize(example->first_event);
  events_.push_back({AnswerEvent::Kind::kContent, example->text.append(last_content)});
  call_count_ = example->earlier_calls;
  last_calls_.reset();
}

Fit AnswerParser::TakeBareCalls() {
  if (!bare_.has_value()) return Fit::kNo;
  const Fit fit = bare_->Read(
      {.bytes = pending_, .ended = ended_, .names = options_.tools, .cut = cut_}, scanned_);
  if (fit == Fit::kUndecided) return fit;
  const BareCallReader reader = std::exchange(*bare_, {});
  // A grammar may be there to allow only one call.
  if (fit == Fit::kNo || (options_.guaranteed && reader.calls().size() > 1)) return Fit::kNo;
  if (EchoesSchema(reader.calls().front())) return Fit::kNo;
  for (const ToolCall& call : reader.calls()) EndCall(call);
  Drop(pending_.size());
  return fit;
}

MarkerMatch AnswerParser::MatchThoughtsEnd() const {
  const MarkerMatch close = MatchPartMarker({pending_, ended_, options_.guaranteed}, scanned_,
                                            options_.format.thoughts.close);
  if (close.fit != Fit::kYes || !code_.MayQuote()) return close;
  if (close.end == pending_.size()) return ended_ ? close : MarkerMatch{Fit::kUndecided};
  return code_.Quotes(pending_[close.end]) ? MarkerMatch() : close;
}

bool AnswerParser::StepThoughts() {
  if (after_marker_) DropSpace();
  for (; scanned_ < pending_.size(); code_.Add(pending_[scanned_++])) {
    const MarkerMatch close = MatchThoughtsEnd();
    if (close.fit == Fit::kYes) {
      const size_t size = close.end - scanned_;
      Emit(AnswerEvent::Kind::kReasoning, WithoutSpace({pending_.data(), scanned_}));
      Drop(scanned_ + size);
      code_ = {};
      held_ = false;
      state_ = State::kText;
      at_start_ = true;
      may_think_ = true;
      return true;
    }
    const Fit call = close.fit == Fit::kNo && !held_ ? FindCall(scanned_).match.fit : Fit::kNo;
    if (close.fit == Fit::kNo && call == Fit::kNo) continue;
    if (!held_) Emit(AnswerEvent::Kind::kReasoning, WithoutSpace({pending_.data(), scanned_}));
    if (call != Fit::kYes) return false;
    if (options_.guaranteed) {
      EndOpenThoughts(scanned_);
      return true;
    }
    held_ = true;
  }
  if (held_ && !ended_) return false;
  if (held_) {
    // Another parser finds out whether the answer ends with calls.
    Options rest = options_;
    rest.format.thoughts = {};
    rest.prompt_end.clear();
    AnswerParser parser(std::move(rest));
    parser.Feed(pending_);
    parser.Finish();
    held_ = false;
    if (parser.last_calls_.has_value()) {
      EndOpenThoughts(*parser.last_calls_);
      return true;
    }
  }
  Emit(AnswerEvent::Kind::kReasoning, ended_ ? pending_.size() : WithoutSpace(pending_));
  return false;
}

// Ends the thoughts at a call, although no marker closes them.
void AnswerParser::EndOpenThoughts(size_t first_call) {
  Emit(AnswerEvent::Kind::kReasoning, WithoutSpace({pending_.data(), first_call}));
  Drop(0);
  code_ = {};
  state_ = State::kText;
  at_start_ = true;
  may_think_ = false;
}

MarkedText AnswerParser::TextFor(const CallForm& form) const {
  return {pending_,
          ended_,
          options_.guaranteed,
          HasNameInJson(form) ? quoted_tools_ : options_.tools,
          !options_.guaranteed && TakesAnyName(form),
          cut_};
}

MarkerMatch AnswerParser::MatchHead(size_t at, std::string_view before,
                                    const CallForm& form) const {
  const MarkedText text = TextFor(form);
  MarkerMatch match;
  if (options_.format.is_harmony && !text.exact && form.at_start && before == form.open) {
    const HarmonyHeader header = MatchHarmonyHeader(text, at);
    if (header.is_call || header.match.fit == Fit::kUndecided) match = header.match;
  } else {
    match = MatchMarker(text, at, std::string(before) + form.head);
  }
  if (match.fit != Fit::kYes || form.syntax == CallForm::Syntax::kMembers) return match;
  match.end = text.SkipSpace(match.end);
  match.fit = MatchBytes(text, match.end, "{");
  if (match.fit == Fit::kNo && form.syntax == CallForm::Syntax::kWholeJson) {
    match.fit = MatchBytes(text, match.end, "[");
  }
  return match;
}

AnswerParser::Found AnswerParser::FindCall(size_t at) const {
  const std::vector<CallForm>& forms = options_.format.calls;
  for (size_t i = failed_forms_; i < forms.size(); ++i) {
    const CallForm& form = forms[i];
    if (!form.open.empty() && !IsSlot(form.open.front()) && form.open.front() != pending_[at])
      continue;
    if (state_ == State::kThoughts ? form.at_start || !BeginsWithTag(form)
                                   : form.at_start && !at_start_) {
      continue;
    }
    const MarkerMatch match = MatchHead(at, form.open, form);
    if (match.fit != Fit::kNo) return {match, State::kArguments, i};
  }
  return {};
}

// The marker of thoughts or of a text at `at`.
AnswerParser::Found AnswerParser::FindMarker(size_t at) const {
  const AnswerFormat& format = options_.format;
  const bool before_thoughts = at_start_ && may_think_;
  const struct {
    std::string_view marker;
    bool counts;
    State next;
    bool ends_part;
  } candidates[] = {
      {format.thoughts.open, before_thoughts, State::kThoughts, false},
      // A model that does not want to think may only close its thoughts. One whose thoughts were
      // closed for it often closes them again.
      {format.thoughts.close, at_start_ || format.channels, State::kText, true},
      {format.text.open, at_start_ || !format.channels, State::kText, false},
      {format.preamble, at_start_, State::kText, false},
      {format.text.close, true, State::kText, false},
  };
  for (const auto& [marker, counts, next, ends_part] : candidates) {
    if (!counts || !marker.starts_with(pending_[at])) continue;
    const MarkerMatch match = MatchPartMarker({pending_, ended_, options_.guaranteed}, at, marker);
    if (match.fit != Fit::kNo) return {match, next, 0, ends_part};
  }
  if (!format.is_harmony || options_.guaranteed || !at_start_ || pending_[at] != '<') return {};
  const HarmonyHeader header = MatchHarmonyHeader({pending_, ended_}, at);
  return {header.match, header.is_analysis ? State::kThoughts : State::kText};
}

void AnswerParser::BeginArguments(const Found& found) {
  form_ = found.form;
  const CallForm& form = options_.format.calls[form_];
  const bool is_whole = form.syntax == CallForm::Syntax::kWholeJson;
  const bool is_offered = !is_whole && found.match.other_name.empty();
  name_ = is_offered ? options_.tools[found.match.name] : found.match.other_name;
  if (is_whole) name_.clear();
  read_ = found.match.end;
  bare_.reset();
  json_.reset();
  members_.reset();
  scanner_ = CallScanner(name_);
  ended_calls_ = 0;
  list_failed_ = false;
  if (form.syntax == CallForm::Syntax::kMembers) {
    members_.emplace(form, is_offered ? options_.parameters[found.match.name] : jinja::Value(),
                     options_.quotes_untyped_numbers);
  } else {
    json_.emplace(/*has_name=*/is_whole && form.head.empty());
  }
  state_ = State::kArguments;
}

Fit AnswerParser::ReadArguments() {
  if (members_.has_value()) return members_->Read(TextFor(options_.format.calls[form_]), &read_);
  if (json_->Read({pending_, ended_, options_.guaranteed}, &read_)) return Fit::kYes;
  return ended_ ? Fit::kNo : Fit::kUndecided;
}

bool AnswerParser::StepArguments() {
  const Fit fit = ReadArguments();
  if (options_.guaranteed) {
    fit == Fit::kYes ? EndCall({name_, json()}) : ReportCall(name_, json());
  } else if (streams_) {
    StreamCalls();
  }
  if (fit == Fit::kUndecided) return false;
  if (options_.guaranteed || (fit == Fit::kYes && TakeCalls())) {
    if (!last_calls_.has_value()) last_calls_ = decided_ + scanned_;
    Drop(read_);
    failed_forms_ = failed_end_ = 0;
    state_ = fit == Fit::kYes ? State::kAfterCall : State::kCutOff;
  } else {
    GiveUpCall();
  }
  return true;
}

void AnswerParser::GiveUpCall() {
  // A later call of a list that was never reported must at least show as text.
  const bool would_vanish =
      !cut_ && !reported_.has_value() && !scanner_.calls().back().name.empty();
  const bool has_begun = std::exchange(reported_, std::nullopt).has_value() || ended_calls_ > 0;
  const bool is_meant = has_begun || (cut_ && BeginsWithTag(options_.format.calls[form_]));
  if (is_meant && ended_ && !scanner_.failed() && !list_failed_ && !would_vanish) {
    last_calls_.reset();
    state_ = State::kCutOff;
  } else if (has_begun) {  // Another form would report the same call again.
    Emit(AnswerEvent::Kind::kContent, read_);
    failed_forms_ = failed_end_ = 0;
    at_start_ = after_marker_ = false;
    state_ = State::kText;
  } else if (is_first_) {
    failed_forms_ = form_ + 1;
    failed_end_ = std::max({failed_end_, read_, scanned_ + 1});
    state_ = State::kText;
  } else {
    state_ = State::kClose;
  }
}

bool AnswerParser::IsOffered(std::string_view name) const {
  return std::ranges::count(options_.tools, name) > 0;
}

jinja::Value AnswerParser::SchemaOf(std::string_view name) const {
  const auto tool = std::ranges::find(options_.tools, name);
  return tool == options_.tools.end() ? jinja::Value()
                                      : options_.parameters[tool - options_.tools.begin()];
}

bool AnswerParser::MayEchoSchema(std::string_view name, std::string_view first_arguments) const {
  const std::string_view key = first_arguments.substr(first_arguments.find('"') + 1);
  return FindMember(SchemaOf(name), key.substr(0, key.find('"'))) != nullptr;
}

bool AnswerParser::EchoesSchema(const ToolCall& call) const {
  if (!MayEchoSchema(call.name, call.arguments)) return false;
  const StatusOr<jinja::Value> arguments = jinja::ParseJson(call.arguments);
  return arguments.ok() && jinja::Equals(*arguments, SchemaOf(call.name));
}

// Without a tag before it, {"name": "Ada"} is an answer.
bool AnswerParser::IsCall(const ToolCall& call) const {
  const CallForm& form = options_.format.calls[form_];
  if (!BeginsWithTag(form) && EchoesSchema(call)) return false;
  return IsOffered(call.name) || (TextFor(form).any_name && IsToolName(call.name) &&
                                  (call.is_explicit || BeginsWithTag(form)));
}

void AnswerParser::StreamCalls() {
  scanner_.Read(json());
  while (!list_failed_) {
    const CallScanner::Call& call = scanner_.calls()[ended_calls_];
    const std::string_view arguments = call.arguments.In(json());
    // Until its arguments begin, a name that is not offered may be a part of one that is.
    const bool is_due = call.has_value || (cut_ && (arguments.size() > 1 || IsOffered(call.name)));
    const bool waits =
        !BeginsWithTag(options_.format.calls[form_]) && MayEchoSchema(call.name, arguments);
    if (is_due && !waits && !arguments.empty() && IsCall({call.name, "", /*is_explicit=*/false})) {
      ReportCall(call.name, arguments);
    }
    if (call.object.end == 0) return;
    const std::optional<std::vector<ToolCall>> item =
        ReadToolCalls(call.object.In(json()), options_.format.calls[form_].arguments_key);
    list_failed_ = !item.has_value() || !IsCall(item->front());
    if (list_failed_) return;
    EndCall(item->front());
  }
}

bool AnswerParser::TakeCalls() {
  std::optional<std::vector<ToolCall>> calls;
  if (options_.format.calls[form_].syntax == CallForm::Syntax::kWholeJson) {
    calls = ReadToolCalls(json(), options_.format.calls[form_].arguments_key);
  } else if (std::optional<std::string> arguments = ReadToolArguments(json())) {
    calls.emplace().push_back({name_, *std::move(arguments)});
  }
  const auto is_call = [this](const ToolCall& call) { return IsCall(call); };
  if (!calls.has_value() || !std::ranges::all_of(*calls, is_call)) return false;
  while (ended_calls_ < calls->size()) EndCall((*calls)[ended_calls_]);
  return true;
}

void AnswerParser::ReportCall(const std::string& name, std::string_view arguments) {
  using enum AnswerEvent::Kind;
  if (!reported_.has_value()) {
    reported_ = ToolCall{name, ""};
    const uint64_t seed = options_.id_seed + ++call_count_ * 0x9E3779B97F4A7C15u;
    events_.push_back({kCallBegin, name, call_count_ - 1, CallId(seed)});
  }
  arguments.remove_prefix(reported_->arguments.size());
  if (arguments.empty()) return;
  reported_->arguments += arguments;
  if (options_.guaranteed || events_.empty() || events_.back().kind != kArguments) {
    events_.push_back({kArguments, {}, call_count_ - 1});
  }
  events_.back().text += arguments;
}

void AnswerParser::EndCall(const ToolCall& call) {
  // If a key is repeated, the last one counts, and the call that was reported stays incomplete.
  if (reported_.has_value() &&
      (reported_->name != call.name || !call.arguments.starts_with(reported_->arguments))) {
    reported_.reset();
  }
  ReportCall(call.name, call.arguments);
  events_.push_back({AnswerEvent::Kind::kCallEnd, {}, call_count_ - 1});
  reported_.reset();
  ++ended_calls_;
}

// Forms that begin alike are variants of one form, and any of them may go on.
bool AnswerParser::StepAfterCall() {
  DropSpace();
  if (pending_.empty()) return false;
  const std::vector<CallForm>& forms = options_.format.calls;
  if (forms[form_].syntax == CallForm::Syntax::kWholeJson && pending_.front() == '}') {
    Drop(1);  // Small models often write one bracket too many.
    return true;
  }
  for (size_t i = 0; i < forms.size(); ++i) {
    if (!forms[i].between.has_value() || forms[i].open != forms[form_].open) continue;
    const MarkerMatch match = MatchHead(0, *forms[i].between, forms[i]);
    if (match.fit == Fit::kUndecided) return false;
    if (match.fit == Fit::kNo) continue;
    is_first_ = false;
    BeginArguments({match, State::kArguments, i});
    return true;
  }
  state_ = State::kClose;
  return true;
}

bool AnswerParser::StepClose() {
  size_t size = 0;
  for (const CallForm& form : options_.format.calls) {
    if (form.open != options_.format.calls[form_].open) continue;
    const MarkerMatch match = MatchClose(form);
    if (match.fit == Fit::kUndecided) return false;
    size = std::max(size, match.end);
  }
  Drop(size);
  state_ = State::kText;
  at_start_ = true;
  may_think_ = options_.format.channels;
  return true;
}

MarkerMatch AnswerParser::MatchClose(const CallForm& form) const {
  const MarkedText text = TextFor(form);
  const std::string close = form.close + form.turn_end;
  size_t end = 0;
  for (const std::string_view unit : UnitsOf(close)) {
    if (IsBlank(unit.front())) continue;
    const size_t at = text.SkipSpace(end);
    const MarkerMatch match = MatchMarker(text, at, unit);
    if (match.fit == Fit::kUndecided) return match;
    if (match.fit == Fit::kYes) {
      end = match.end;
      continue;
    }
    // An answer that was cut off may have only a part of a unit.
    if (ended_ && (end > 0 || IsTag(unit)) && unit.starts_with(text.bytes.substr(at))) {
      end = pending_.size();
    }
    break;
  }
  return {Fit::kYes, end};
}

void AnswerParser::Consume(size_t bytes) {
  if (example_.has_value()) example_->text.append(pending_, 0, bytes);
  pending_.erase(0, bytes);
  decided_ += bytes;
  hidden_ -= std::min(hidden_, bytes);
  scanned_ -= std::min(scanned_, bytes);
}

// Takes a marker that was understood, and what stands before it, from the pending text.
void AnswerParser::Drop(size_t bytes) {
  Consume(bytes);
  scanned_ = 0;
  after_marker_ = true;
}

void AnswerParser::DropSpace() {
  size_t space = pending_.size() - TrimLeft(pending_).size();
  if (state_ == State::kText) {
    space = std::min(
        space, std::string_view(pending_).substr(0, space).find_first_of(options_.kept_blanks));
  }
  Consume(space);
  if (!pending_.empty()) after_marker_ = false;
}

void AnswerParser::Emit(AnswerEvent::Kind kind, size_t bytes) {
  if (bytes == 0) return;
  if (bytes > hidden_) {
    events_.push_back({kind, pending_.substr(hidden_, bytes - hidden_), 0, {}});
    last_calls_.reset();
  }
  if (kind == AnswerEvent::Kind::kContent) FollowCode({pending_.data(), bytes});
  Consume(bytes);
}

}  // namespace kvasir
