#include "api/chat_outline.h"

#include <fmt/core.h>

#include <algorithm>
#include <functional>
#include <span>
#include <string_view>
#include <unordered_map>

#include "text/chat/image_marks.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr size_t kRunTokens = 16;
// Shorter texts, such as roles and types, recur in chats that have nothing to do with each other.
constexpr size_t kMinSentenceBytes = 24;
constexpr size_t kMaxPartNameBytes = 64;
constexpr uint32_t kBytesOfImage = 4000;  // It has about as many tokens as so much text.

uint64_t HashOfBytes(std::string_view bytes) { return std::hash<std::string_view>{}(bytes); }

// The string at `key` of a dict, or nothing.
std::string PartName(const jinja::Value& dict, std::string_view key) {
  if (!dict.is(jinja::Kind::kDict)) return "";
  if (const jinja::Value* function = dict.dict().Find("function")) return PartName(*function, key);
  const jinja::Value* name = dict.dict().Find(key);
  if (name == nullptr || !name->is(jinja::Kind::kString)) return "";
  return RepairUtf8(name->view().substr(0, kMaxPartNameBytes));
}

std::span<const jinja::Value> ItemsOrNone(const jinja::Value& list) {
  if (!list.is(jinja::Kind::kSequence)) return {};
  return list.items();
}

// How many leading parts are equal.
template <typename Parts>
size_t EqualParts(const Parts& a, const Parts& b) {
  const auto same = [](const auto& x, const auto& y) { return x.hash == y.hash; };
  return std::mismatch(a.begin(), a.end(), b.begin(), b.end(), same).first - a.begin();
}

}  // namespace

ChatOutline::ChatOutline(const ChatInput& chat, const Prompt& prompt)
    : token_count_(static_cast<uint32_t>(prompt.tokens.size())) {
  if (chat.now.has_value()) day_ = chat.now->tm_year * 366 + chat.now->tm_yday;
  Part variables;
  Digest(chat.variables, &variables);
  const Effort& effort = chat.effort;
  variables_hash_ =
      variables.hash +
      HashOfBytes(fmt::format("{} {} {} {} {}", chat.preserve_reasoning.value_or(false),
                              effort.thinks.has_value(), effort.thinks.value_or(false),
                              effort.level.value_or(0), effort.budget_tokens.value_or(0)));
  const auto add = [&](const jinja::Value& list, std::string_view key, std::vector<Part>* parts) {
    for (const jinja::Value& item : ItemsOrNone(list)) {
      Part& part = parts->emplace_back();
      part.name = PartName(item, key);
      Digest(item, &part);
      text_bytes_ += part.bytes;
      hashes_.push_back(static_cast<uint32_t>(part.hash));
      for (const Sentence& sentence : part.sentences) hashes_.push_back(sentence.hash);
    }
  };
  add(chat.tools, "name", &tools_);
  add(chat.messages, "role", &messages_);
  std::sort(hashes_.begin(), hashes_.end());
  for (std::span tokens(prompt.tokens); tokens.size() >= kRunTokens;
       tokens = tokens.subspan(kRunTokens)) {
    token_hashes_.push_back(static_cast<uint32_t>(
        HashOfBytes({reinterpret_cast<const char*>(tokens.data()), kRunTokens * sizeof(TokenId)})));
  }
  for (const PromptImage& image : prompt.images) {  // All placeholders are the same token.
    const size_t run = image.offset / kRunTokens;
    if (run < token_hashes_.size()) token_hashes_[run] += HashOfName()(image.name);
  }
}

void ChatOutline::Digest(const jinja::Value& value, Part* part) {
  const auto mix = [&](std::string_view bytes) {
    part->hash = part->hash * 0x9e3779b97f4a7c15 + HashOfBytes(bytes);
    part->bytes += bytes.size();
  };
  if (value.is(jinja::Kind::kDict)) {
    for (const auto& [key, member] : value.dict().entries) {
      Digest(key, part);
      Digest(member, part);
    }
  } else if (value.is(jinja::Kind::kSequence)) {
    for (const jinja::Value& item : value.items()) Digest(item, part);
  } else if (!value.is(jinja::Kind::kString)) {
    mix(jinja::ToText(value).view());
  } else {
    mix(value.view());
    for (auto mark = FindImageMark(value.view()); mark.has_value();
         mark = FindImageMark(value.view(), mark->end)) {
      part->sentences.push_back({static_cast<uint32_t>(HashOfBytes(mark->id)), kBytesOfImage});
      part->bytes += kBytesOfImage;
    }
    // The text decides where a sentence ends, so the sentences after an insertion stay the same.
    for (std::string_view rest = value.view(); rest.size() >= kMinSentenceBytes;) {
      const std::string_view sentence =
          rest.substr(0, rest.find_first_of(".\n", kMinSentenceBytes));
      part->sentences.push_back(
          {static_cast<uint32_t>(HashOfBytes(sentence)), static_cast<uint32_t>(sentence.size())});
      rest.remove_prefix(sentence.size());
    }
  }
}

size_t ChatOutline::bytes() const {
  return hashes_.size() * (sizeof(uint32_t) + sizeof(Sentence)) +
         (tools_.size() + messages_.size()) * (sizeof(Part) + kMaxPartNameBytes) +
         token_hashes_.size() * sizeof(uint32_t);
}

bool ChatOutline::Continues(const ChatOutline& earlier) const {
  return variables_hash_ == earlier.variables_hash_ && tools_.size() == earlier.tools_.size() &&
         EqualParts(tools_, earlier.tools_) == tools_.size() &&
         EqualParts(messages_, earlier.messages_) == earlier.messages_.size();
}

size_t ChatOutline::BytesFound(const Part& part) const {
  const auto has = [&](uint32_t hash) {
    return std::binary_search(hashes_.begin(), hashes_.end(), hash);
  };
  if (has(static_cast<uint32_t>(part.hash))) return part.bytes;
  size_t found = 0;
  for (const Sentence& sentence : part.sentences) found += has(sentence.hash) ? sentence.bytes : 0;
  return found;
}

uint32_t ChatOutline::SimilarTokens(const ChatOutline& earlier) const {
  if (Continues(earlier)) return std::min(earlier.token_count_, token_count_);
  size_t found = 0;
  for (const Part& tool : tools_) found += earlier.BytesFound(tool);
  for (const Part& message : messages_) found += earlier.BytesFound(message);
  const auto tokens =
      static_cast<uint32_t>(token_count_ * found / std::max<size_t>(text_bytes_, 1));
  return std::min(earlier.token_count_, tokens);
}

uint32_t ChatOutline::SameTokens(const ChatOutline& earlier) const {
  const auto end = std::mismatch(token_hashes_.begin(), token_hashes_.end(),
                                 earlier.token_hashes_.begin(), earlier.token_hashes_.end());
  return static_cast<uint32_t>((end.first - token_hashes_.begin()) * kRunTokens);
}

std::optional<ChatDifference> ChatOutline::ToolDifference(const ChatOutline& earlier) const {
  const size_t at = EqualParts(tools_, earlier.tools_);
  if (at == tools_.size() && at == earlier.tools_.size()) return std::nullopt;
  std::unordered_map<std::string_view, uint64_t> missing;
  for (const Part& tool : earlier.tools_) missing[tool.name] = tool.hash;
  for (const Part& tool : tools_) {
    const auto found = missing.find(tool.name);
    if (found == missing.end()) {
      return {{LossCause::kToolList, fmt::format("the tool '{}' was added", tool.name)}};
    }
    if (found->second != tool.hash) {
      return {{LossCause::kToolChanged, fmt::format("the tool '{}' has changed", tool.name)}};
    }
    missing.erase(found);
  }
  for (const Part& tool : earlier.tools_) {
    if (!missing.contains(tool.name)) continue;
    return {{LossCause::kToolList, fmt::format("the tool '{}' was removed", tool.name)}};
  }
  return {{LossCause::kToolOrder, ""}};
}

std::optional<ChatDifference> ChatOutline::MessageDifference(const ChatOutline& earlier) const {
  const size_t at = EqualParts(messages_, earlier.messages_);
  if (at == messages_.size() || at == earlier.messages_.size()) return std::nullopt;
  // Two conversations that only begin alike have lost nothing.
  size_t found = 0;
  size_t own_rest = 0;
  size_t earlier_rest = 0;
  for (size_t i = at; i < messages_.size(); ++i) {
    found += earlier.BytesFound(messages_[i]);
    own_rest += messages_[i].bytes;
  }
  for (size_t i = at; i < earlier.messages_.size(); ++i) earlier_rest += earlier.messages_[i].bytes;
  if (2 * found < std::min(own_rest, earlier_rest)) return std::nullopt;

  const auto comes_later = [&](const Part& part, const std::vector<Part>& parts) {
    const std::span<const Part> rest = std::span(parts).subspan(at + 1);
    return std::any_of(rest.begin(), rest.end(),
                       [&](const Part& p) { return p.hash == part.hash; });
  };
  const std::string& role = messages_[at].name;
  const std::string message = fmt::format("message {} ({})", at + 1, role);
  const bool moved_up = comes_later(messages_[at], earlier.messages_);
  const bool moved_down = comes_later(earlier.messages_[at], messages_);
  if (moved_up && moved_down) {
    return {{LossCause::kMessageList, fmt::format("{} was moved", message)}};
  }
  if (moved_up) {
    return {{LossCause::kMessageList, fmt::format("messages before {} were removed", message)}};
  }
  if (moved_down) return {{LossCause::kMessageList, fmt::format("{} was inserted", message)}};
  const bool system = role == "system" || role == "developer";
  return {{system ? LossCause::kSystemChanged : LossCause::kMessageChanged,
           fmt::format("{} has changed", message)}};
}

ChatComparison ChatOutline::CompareWith(const ChatOutline& earlier) const {
  ChatComparison comparison = {SameTokens(earlier), SimilarTokens(earlier),
                               ToolDifference(earlier)};
  std::optional<ChatDifference>& difference = comparison.difference;
  const std::optional<ChatDifference> message = MessageDifference(earlier);
  if (!difference.has_value()) {
    difference = message;
  } else if (message.has_value() && message->cause == LossCause::kSystemChanged &&
             EqualParts(messages_, earlier.messages_) == 0) {
    // Most templates write the system message before the tools.
    const std::string_view tools =
        difference->what.empty() ? WordsOf(difference->cause).what : difference->what;
    difference = ChatDifference{message->cause, fmt::format("{}, and {}", message->what, tools)};
  }
  if (!difference.has_value() && variables_hash_ != earlier.variables_hash_) {
    difference = {LossCause::kTemplateOptions, ""};
  }
  if (!difference.has_value() && day_ != earlier.day_) difference = {LossCause::kTemplateDate, ""};
  if (!difference.has_value() && Continues(earlier)) difference = {LossCause::kTemplate, ""};
  return comparison;
}

}  // namespace kvasir
