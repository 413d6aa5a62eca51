#include "hub/ranked_tokens.h"

#include <absl/strings/escaping.h>

#include <algorithm>
#include <cstdlib>
#include <nlohmann/json.hpp>
#include <span>
#include <unordered_map>
#include <utility>
#include <vector>

#include "hub/config.h"
#include "model/config/model_config.h"
#include "text/tokenizer/bpe_bytes.h"
#include "text/tokenizer/bpe_pretokenizer.h"

namespace kvasir {
namespace {

// The special tokens of files that list none.
// clang-format off
constexpr std::string_view kFirstTekkenSpecials[] = {
    "<unk>", "<s>", "</s>", "[INST]", "[/INST]", "[AVAILABLE_TOOLS]", "[/AVAILABLE_TOOLS]",
    "[TOOL_RESULTS]", "[/TOOL_RESULTS]", "[TOOL_CALLS]", "[IMG]", "<pad>", "[IMG_BREAK]",
    "[IMG_END]", "[PREFIX]", "[MIDDLE]", "[SUFFIX]", "[SYSTEM_PROMPT]", "[/SYSTEM_PROMPT]",
    "[TOOL_CONTENT]"};
// clang-format on

// Mistral publishes no template with these files: the version of the tokenizer decides the form.
constexpr int kLastTekkenVersion = 13;
constexpr std::string_view kTekkenTemplate = R"(
{%- set ns = namespace(system=[], first=-1, last=-1) -%}
{%- for m in messages -%}
  {%- if m.role == 'system' -%}
    {%- set ns.system = ns.system + [m.content] -%}
  {%- elif m.role == 'user' and (loop.first or loop.previtem.role != 'user') -%}
    {%- set ns.first = loop.index0 if ns.first < 0 else ns.first -%}
    {%- set ns.last = loop.index0 -%}
  {%- endif -%}
{%- endfor -%}
<s>
{%- for m in messages -%}
  {%- if m.role == 'system' -%}
    {%- if version >= 7 -%} [SYSTEM_PROMPT]{{ m.content }}[/SYSTEM_PROMPT] {%- endif -%}
  {%- elif m.role == 'user' -%}
    {%- if tools and loop.index0 == (ns.first if version >= 13 else ns.last) -%}
      [AVAILABLE_TOOLS]{{ tools | tojson }}[/AVAILABLE_TOOLS]
    {%- endif -%}
    {{- '[INST]' if loop.first or loop.previtem.role != 'user' else '\n\n' -}}
    {%- if version < 7 and loop.index0 == ns.last -%}
      {%- for text in ns.system -%} {{ text }}{{ '\n\n' }} {%- endfor -%}
    {%- endif -%}
    {{- m.content -}}
    {%- if loop.last or loop.nextitem.role != 'user' -%} [/INST] {%- endif -%}
  {%- elif m.role == 'assistant' -%}
    {{- (m.content or '').rstrip(' ') -}}
    {%- for call in m.tool_calls or [] -%}
      {%- set arguments = call.function.arguments -%}
      {%- set arguments = arguments if arguments is string else arguments | tojson -%}
      {%- if version < 11 -%}
        {{- '[TOOL_CALLS][' if loop.first else ', ' -}}
        {"name": "{{ call.function.name }}", "arguments": {{ arguments }}, "id": "{{ call.id }}"}
        {{- ']' if loop.last else '' -}}
      {%- else -%}
        [TOOL_CALLS]{{ call.function.name }}
        {%- if version < 13 -%} [CALL_ID]{{ call.id }} {%- endif -%}
        [ARGS]{{ arguments }}
      {%- endif -%}
    {%- endfor -%}
    </s>
  {%- elif m.role == 'tool' -%}
    [TOOL_RESULTS]
    {%- if version < 7 -%}
      {{ {'content': m.content, 'call_id': m.tool_call_id} | tojson }}
    {%- elif version < 13 -%}
      {{ m.tool_call_id }}[TOOL_CONTENT]{{ m.content }}
    {%- else -%}
      {{ m.content }}
    {%- endif -%}
    [/TOOL_RESULTS]
  {%- else -%}
    {{ raise_exception('The roles are system, user, assistant and tool') }}
  {%- endif -%}
{%- endfor -%})";

std::string SpelledInBytes(std::string_view bytes) {
  std::string text;
  for (const char byte : bytes) text += BpeTextOfByte(static_cast<uint8_t>(byte));
  return text;
}

// `encoded` has the tokens in base64. They get the ids from `first_id` on.
StatusOr<SortedJson> TokenizerOfRanks(std::span<const std::string> encoded, size_t first_id,
                                      std::string_view expression) {
  constexpr size_t kMaxTokenBytes = 1024;  // The merges of a token take the square of its length.
  std::vector<std::string> tokens(encoded.size());
  std::unordered_map<std::string_view, size_t> ranks;
  for (size_t rank = 0; rank < tokens.size(); ++rank) {
    if (!absl::Base64Unescape(encoded[rank], &tokens[rank]) || tokens[rank].empty() ||
        tokens[rank].size() > kMaxTokenBytes || !ranks.emplace(tokens[rank], rank).second) {
      return InvalidArgument("token {} is not 1 to {} bytes in base64, or repeats another", rank,
                             kMaxTokenBytes);
    }
  }
  SortedJson model = {{"ignore_merges", true}, {"merges", SortedJson::array()}};
  for (size_t rank = 0; rank < tokens.size(); ++rank) {
    const std::string_view token = tokens[rank];
    model["vocab"][SpelledInBytes(token)] = first_id + rank;
    std::vector<std::pair<size_t, size_t>> halves;
    for (size_t cut = 1; cut < token.size(); ++cut) {
      const auto left = ranks.find(token.substr(0, cut));
      const auto right = left == ranks.end() ? left : ranks.find(token.substr(cut));
      if (right != ranks.end()) halves.emplace_back(left->second, right->second);
    }
    std::sort(halves.begin(), halves.end());
    for (const auto& [left, right] : halves) {
      model["merges"].push_back(SpelledInBytes(tokens[left]) + " " + SpelledInBytes(tokens[right]));
    }
  }
  SortedJson tokenizer = ReadSortedJson(R"({"pre_tokenizer": {"type": "Sequence", "pretokenizers": [
      {"type": "Split", "behavior": "Isolated"},
      {"type": "ByteLevel", "add_prefix_space": false, "use_regex": false}]}})");
  tokenizer["pre_tokenizer"]["pretokenizers"][0]["pattern"]["Regex"] = expression;
  tokenizer["model"] = std::move(model);
  return tokenizer;
}

}  // namespace

StatusOr<RewrittenTokenizer> RewriteTekken(std::string_view text) {
  KV_ASSIGN_OR_RETURN(const HubConfig file, HubConfig::Parse("tekken.json", text));
  const HubConfig config = file.Child("config");
  const uint32_t count = config.Size("default_vocab_size");
  const uint32_t special_count = config.Size("default_num_special_tokens");
  if (count > kMaxVocab || special_count >= count) {
    config.Fail("default_vocab_size", "is too large, or leaves no room beside the special tokens");
  }
  const std::string expression = config.Text("pattern");
  std::vector<std::string> specials;
  for (const HubConfig& token : file.Children("special_tokens")) {
    if (token.Count("rank") != specials.size()) token.Fail("rank", "is out of order");
    specials.push_back(token.Text("token_str"));
  }
  if (specials.empty())
    specials = {std::begin(kFirstTekkenSpecials), std::end(kFirstTekkenSpecials)};
  // The file lists more tokens than the model uses.
  std::vector<std::string> encoded;
  for (const HubConfig& token : file.Children("vocab")) {
    if (special_count + encoded.size() < count) encoded.push_back(token.Text("token_bytes"));
  }
  const std::string version = config.Text("version", "");
  KV_RETURN_IF_ERROR(file.status());

  StatusOr<SortedJson> tokenizer = TokenizerOfRanks(encoded, special_count, expression);
  if (!tokenizer.ok()) return WithPrefix(tokenizer.status(), "tekken.json");
  for (uint32_t id = 0; id < special_count; ++id) {
    const std::string name = id < specials.size() ? specials[id] : fmt::format("<SPECIAL_{}>", id);
    (*tokenizer)["added_tokens"].push_back({{"id", id}, {"content", name}, {"special", true}});
  }
  (*tokenizer)["post_processor"] = ReadSortedJson(R"({"type": "TemplateProcessing",
      "single": [{"SpecialToken": {"id": "<s>"}}, {"Sequence": {"id": "A"}}]})");
  RewrittenTokenizer result = {DumpSortedJson(*tokenizer), ""};
  const long number = version.starts_with('v') ? std::strtol(version.c_str() + 1, nullptr, 10) : 0;
  if (number >= 3 && number <= kLastTekkenVersion) {
    result.chat_template = fmt::format("{{%- set version = {} -%}}{}", number, kTekkenTemplate);
  }
  return result;
}

StatusOr<RewrittenTokenizer> RewriteKimiTiktoken(std::string_view text) {
  std::vector<std::string> encoded;
  while (!text.empty()) {
    const std::string_view line = text.substr(0, text.find('\n'));
    text.remove_prefix(std::min(line.size() + 1, text.size()));
    const size_t space = std::min(line.find(' '), line.size());
    if (line.substr(space) != fmt::format(" {}", encoded.size()) || encoded.size() == kMaxVocab) {
      return InvalidArgument(
          "tiktoken.model: line {} is not a token and its rank; is the download complete?",
          encoded.size() + 1);
    }
    encoded.emplace_back(line.substr(0, space));
  }
  const StatusOr<SortedJson> tokenizer = TokenizerOfRanks(encoded, 0, KimiExpression());
  if (!tokenizer.ok()) return WithPrefix(tokenizer.status(), "tiktoken.model");
  return RewrittenTokenizer{DumpSortedJson(*tokenizer), ""};
}

}  // namespace kvasir
