#include "hub/adapter_text.h"

#include <algorithm>
#include <boost/pfr/ops_fields.hpp>
#include <filesystem>
#include <nlohmann/json.hpp>
#include <span>
#include <utility>

#include "hub/text_files.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

constexpr std::string_view kOwnTokenizerFile = "tokenizer.json";

// EOS comes first.
std::vector<uint32_t> EndIdsOf(const TokenizerFields& fields) {
  std::vector<uint32_t> ids;
  for (const std::optional<uint32_t>& id : {fields.eos, fields.eot, fields.eom}) {
    if (id.has_value()) ids.push_back(*id);
  }
  ids.insert(ids.end(), fields.end_ids.begin(), fields.end_ids.end());
  return ids;
}

// Without the differences that a tokenizer does not show.
TokenizerFields ComparableFields(TokenizerFields fields) {
  std::vector<uint32_t>& ends = fields.end_ids = EndIdsOf(fields);
  std::ranges::sort(ends);
  ends.erase(std::unique(ends.begin(), ends.end()), ends.end());
  fields.eot = fields.eom = fields.pad = std::nullopt;
  fields.chat_template.reset();
  return fields;
}

// Returns a GGUF file with the keys that the merged folder would have.
StatusOr<std::string> MergedTextKeys(const AdapterTextFiles& own, const TokenizerFields& base,
                                     std::string_view architecture) {
  SortedJson names = {{"add_bos_token", base.add_bos == true},
                      {"add_eos_token", base.add_eos == true}};
  SortedJson ids = {{"eos_token_id", EndIdsOf(base)}};
  if (base.eos.has_value()) names["eos_token"] = base.tokens[*base.eos];
  if (base.bos.has_value()) ids["bos_token_id"] = *base.bos;
  const std::string base_settings = DumpSortedJson(names);
  TextFiles files(own.contents.begin(), own.contents.end());
  files.emplace("tokenizer_config.json", base_settings);
  KV_ASSIGN_OR_RETURN(const HubConfig config, HubConfig::Parse("", DumpSortedJson(ids)));
  FolderModel model = {nullptr, config, config, {}, {}};
  model.keys.architecture = architecture;
  GgufMetadata keys = model.Metadata();
  std::optional<FolderVocabulary> known;
  if (!files.contains(kOwnTokenizerFile)) {
    known.emplace().tokens.assign(base.tokens.begin(), base.tokens.end());
    if (base.add_bos == true) known->bos = base.bos;
    keys.String("tokenizer.ggml.model", base.model);
    keys.Strings("tokenizer.ggml.tokens", known->tokens);
  }
  KV_RETURN_IF_ERROR(
      WriteTextKeys(files, model, base.tokens.size(), keys, known ? &*known : nullptr));
  return keys.FileBytes();
}

TokenizerFields AdaptedFields(const AdapterTextFiles& files, const TokenizerFields& merged,
                              TokenizerFields base) {
  if (files.contents.contains(kOwnTokenizerFile)) return merged;
  if (files.is_activated) {
    for (const uint32_t id : EndIdsOf(merged)) base.end_ids.push_back(id);
    return base;
  }
  base.bos = merged.bos;
  base.eos = merged.eos;
  base.eot = merged.eot;
  base.eom = merged.eom;
  base.end_ids = merged.end_ids;
  if (merged.add_bos == true) base.add_bos = true;
  return base;
}

}  // namespace

StatusOr<AdapterTextFiles> AdapterTextFiles::Read(const std::string& folder, bool is_activated) {
  std::vector<std::string_view> names = {"tokenizer_config.json", "special_tokens_map.json",
                                         "generation_config.json"};
  if (!is_activated)
    names.insert(names.end(), {kOwnTokenizerFile, "chat_template.jinja", "chat_template.json"});
  AdapterTextFiles files = {{}, is_activated};
  for (const std::string_view name : names) {
    const std::string path = fmt::format("{}/{}", folder, name);
    // A link whose target is gone is an error, not an absent file.
    if (std::error_code error;
        !std::filesystem::exists(std::filesystem::symlink_status(path, error)))
      continue;
    const LineEnds line_ends = name.ends_with(".jinja") ? LineEnds::kUnify : LineEnds::kKeep;
    KV_ASSIGN_OR_RETURN(files.contents[name], ReadText(path, line_ends, kMaxHubJsonBytes));
  }
  return files;
}

StatusOr<AdapterText> ReadAdapterText(AdapterTextFiles files, const GgufFile& base,
                                      bool has_go_template, std::vector<std::string>& warnings) {
  AdapterText text;
  if (files.contents.empty()) return text;
  KV_ASSIGN_OR_RETURN(const TokenizerFields of_base, ReadTokenizerFields(base));
  KV_ASSIGN_OR_RETURN(const std::string_view architecture, base.GetString("general.architecture"));
  StatusOr<std::string> header = MergedTextKeys(files, of_base, architecture);
  // Kvasir reads some tokenizers only in their GGUF form.
  if (absl::IsUnimplemented(header.status()) && files.contents.erase(kOwnTokenizerFile) > 0) {
    warnings.push_back(fmt::format("{}; using the base's tokenizer", MessageOf(header.status())));
    header = MergedTextKeys(files, of_base, architecture);
  }
  KV_RETURN_IF_ERROR(header.status());
  text.header = std::make_unique<const std::string>(*std::move(header));
  KV_ASSIGN_OR_RETURN(GgufFile keys, GgufFile::Parse(std::as_bytes(std::span(*text.header))));
  KV_ASSIGN_OR_RETURN(const TokenizerFields merged, ReadTokenizerFields(keys));
  TokenizerFields fields = AdaptedFields(files, merged, of_base);
  if (!boost::pfr::eq_fields(ComparableFields(fields), ComparableFields(of_base)))
    text.tokenizer = std::move(fields);
  if (files.is_activated) return text;
  if (has_go_template || merged.chat_template != of_base.chat_template)
    text.chat_template = merged.chat_template;
  if (files.contents.contains("generation_config.json")) text.sampling_keys = std::move(keys);
  return text;
}

}  // namespace kvasir
