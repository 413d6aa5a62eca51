#include "text/chat/template_choice.h"

#include <algorithm>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "text/chat/go_chat.h"
#include "text/chat/history_fit.h"
#include "text/chat/members.h"
#include "text/jinja/json.h"
#include "text/marker.h"

namespace kvasir {
namespace {

constexpr std::string_view kChoiceQuestion = "kvquestion";
constexpr std::string_view kChoiceSystem = "kvsystem";
constexpr ChatTemplateLimits kChoiceLimits = {
    .steps = 200'000, .value_bytes = 16 << 20, .output_bytes = 4 << 20};

ChatInput ChatForChoice(bool has_system) {
  const std::string system =
      fmt::format(R"({{"role": "system", "content": "{}"}},)", kChoiceSystem);
  ChatInput chat;
  chat.messages = jinja::ParseJson(fmt::format(R"([{}{{"role": "user", "content": "{}"}}])",
                                               has_system ? system : "", kChoiceQuestion))
                      .value();
  chat.now = ParseIsoTime("2026-01-02T03:04:05").value();
  return chat;
}

// Whether the prompt changes with the last of the messages that have these roles.
bool DependsOnLast(const ChatTemplate& parsed, ChatInput chat,
                   const std::vector<std::string_view>& roles) {
  const auto render = [&](std::string_view last) {
    jinja::ValueList messages;
    for (const std::string_view role : roles) {
      const std::string_view content = role == roles.back() ? last : kChoiceSystem;
      messages.push_back(jinja::Value::Dict(
          {{"role", UntrustedString(role)}, {"content", UntrustedString(content)}}));
    }
    chat.messages = jinja::Value::Sequence(std::move(messages));
    const StatusOr<TracedText> prompt = parsed.Render(chat, kChoiceLimits);
    return prompt.ok() ? prompt->bytes() : std::string();
  };
  return render(kChoiceQuestion) != render("Why?");
}

// The tags, words and signs of a prompt, without BOS and white space.
using FixedUnits = std::vector<std::string>;
FixedUnits FixedUnitsOf(std::string_view prompt, std::string_view bos_token) {
  std::string text = bos_token.empty() ? std::string(prompt) : ReplaceAll(prompt, bos_token, " ");
  for (const std::string_view word : {kChoiceQuestion, kChoiceSystem}) {
    text = ReplaceAll(text, word, fmt::format("\n{}\n", word));
  }
  FixedUnits units;
  for (const std::string_view unit : UnitsOf(text)) {
    if (!IsBlank(unit.front())) units.emplace_back(unit);
  }
  return units;
}

// Whether `whole` has all of `units`, in their order.
bool HasInOrder(const FixedUnits& whole, const FixedUnits& units) {
  auto next = units.begin();
  for (const std::string& unit : whole) {
    if (next != units.end() && *next == unit) ++next;
  }
  return next == units.end();
}

}  // namespace

StatusOr<bool> IsUsersOwn(const go::Template& given, const ChatTemplate& vendors,
                          std::string_view bos_token) {
  const auto render_given = [&](bool has_system) -> StatusOr<FixedUnits> {
    const ChatInput chat = ChatForChoice(has_system);
    jinja::Runtime runtime(kChoiceLimits, chat.now);
    KV_ASSIGN_OR_RETURN(const TracedText prompt, RenderGoChat(given, runtime, {chat.messages}));
    return FixedUnitsOf(prompt.view(), bos_token);
  };
  const auto render_vendors = [&](bool has_system) {
    const StatusOr<TracedText> prompt = vendors.Render(ChatForChoice(has_system), kChoiceLimits);
    return FixedUnitsOf(prompt.ok() ? prompt->view() : "", bos_token);
  };
  KV_ASSIGN_OR_RETURN(const FixedUnits alone, render_given(/*has_system=*/false));
  if (alone.size() < 2 || std::ranges::count(alone, kChoiceQuestion) == 0) return true;
  // A Go template may spell out the vendor's default system text.
  if (alone == render_vendors(/*has_system=*/false)) return false;
  // A system message replaces the default texts of both.
  const FixedUnits usual = render_vendors(/*has_system=*/true);
  if (HasInOrder(usual, alone)) return false;
  const StatusOr<FixedUnits> instructed = render_given(/*has_system=*/true);
  return !instructed.ok() || !HasInOrder(usual, *instructed);
}

bool IgnoresUser(const ChatTemplate& parsed) {
  const ChatInput chat = ChatForChoice(/*has_system=*/false);
  // A template that refuses the chat gives no wrong answer.
  return parsed.Render(chat, kChoiceLimits).ok() && !DependsOnLast(parsed, chat, {"user"}) &&
         !DependsOnLast(parsed, chat, {"system", "user"});
}

Status CheckShowsQuestion(const ChatTemplate& parsed) {
  ChatInput pair = ChatForChoice(/*has_system=*/false);
  pair.adapt_tools = false;
  if (!parsed.ignores_user() || DependsOnLast(parsed, pair, {"query", "document"}) ||
      DependsOnLast(parsed, pair, {"system", "query", "document"}))
    return OkStatus();
  return InvalidArgument("{}", kIgnoresUser);
}

bool NamesRole(std::string_view source, std::string_view role) {
  return source.find(fmt::format("\"{}\"", role)) != std::string_view::npos ||
         source.find(fmt::format("'{}'", role)) != std::string_view::npos;
}

bool KnowsRole(const ChatTemplate& parsed, const jinja::Value& message) {
  const std::string_view role = StringMember(message, "role");
  const std::string_view word = role.substr(0, role.find(' ', 1));
  if (!NamesRole(parsed.source(), word)) return false;
  // Granite's `control` may act only beside a document. Jinja also quotes the names of members.
  if (parsed.go_template() != nullptr && std::ranges::count(kKnownRoles, word) == 0) return true;
  ChatInput chat = ChatForChoice(/*has_system=*/false);
  const StatusOr<TracedText> without = parsed.Render(chat, kChoiceLimits);
  chat.messages = jinja::Value::Sequence({message, chat.messages.items()[0]});
  RenderFallbacks fallbacks;
  const StatusOr<TracedText> with = parsed.Render(chat, {}, &fallbacks);
  return with.ok() && !fallbacks.transcript && (!without.ok() || with->view() != without->view());
}

jinja::Value WithExamples(const jinja::Value& messages, const jinja::Value& examples,
                          bool shown_first) {
  if (!messages.is(jinja::Kind::kSequence) || !examples.is(jinja::Kind::kSequence)) return messages;
  jinja::ValueList all = messages.items();
  jinja::ValueList added = examples.items();
  for (jinja::Value& example : added) {
    if (shown_first) example = example.With(kShownFirst, jinja::Value::Bool(true));
  }
  all.insert(std::ranges::find_if_not(all, IsInstruction), added.begin(), added.end());
  return jinja::Value::Sequence(std::move(all));
}

}  // namespace kvasir
