#include "gguf/tokenizer_repairs.h"

#include <algorithm>

namespace kvasir {
namespace {

std::optional<uint32_t> IdOfSpelling(const TokenizerFields& fields, std::string_view text) {
  const auto found = std::find(fields.tokens.begin(), fields.tokens.end(), text);
  if (found == fields.tokens.end()) return std::nullopt;
  return static_cast<uint32_t>(found - fields.tokens.begin());
}

void RepairEndTokens(const GgufFile& file, TokenizerFields& fields) {
  // Only a control token ends an answer, and is neither cut into pieces in a prompt nor written by users.
  for (size_t id = 0; id < fields.kinds.size(); ++id) {
    const std::string_view text = fields.tokens[id];
    if ((text.starts_with('<') || text.starts_with('[')) &&
        std::count(std::begin(kEndNames), std::end(kEndNames), text) > 0) {
      fields.kinds[id] = TokenKind::kControl;
    }
  }
  // Ollama's files have the whole list.
  const GgufNumbers listed =
      file.GetNumbers("tokenizer.ggml.eos_token_ids").value_or(GgufNumbers());
  for (uint64_t i = 0; i < listed.size(); ++i) {
    const auto id = static_cast<uint64_t>(listed.Int(i));
    if (id < fields.tokens.size()) fields.end_ids.push_back(static_cast<uint32_t>(id));
  }
  // GLM ends its turn by beginning that of the user or of a tool.
  if (fields.pre != "glm4") return;
  for (const std::string_view text : {"<|user|>", "<|observation|>"}) {
    if (const auto id = IdOfSpelling(fields, text)) fields.end_ids.push_back(*id);
  }
}

// Phi-3's markers swallow the white space after them. Some of its files have the architecture
// "llama", and keep its placeholders.
void RepairPhi3Markers(const GgufFile& file, TokenizerFields& fields) {
  if (fields.model != "llama") return;
  if (file.FindString("general.architecture") != "phi3" &&
      !IdOfSpelling(fields, "<|placeholder6|>").has_value()) {
    return;
  }
  for (uint32_t id = 0; id < fields.kinds.size(); ++id) {
    const std::string_view text = fields.tokens[id];
    const bool is_marker = text == "</s>" || (text.starts_with("<|") && text != "<|endoftext|>");
    if (is_marker && fields.kinds[id] != TokenKind::kNormal) fields.rstrip_ids.push_back(id);
  }
}

// Converters keep neither the normalizer nor the post-processor of BERT and its relatives.
void RepairEncoder(const GgufFile& file, TokenizerFields& fields) {
  const std::string_view architecture = file.FindString("general.architecture").value_or("");
  if (architecture == "gemma-embedding") fields.normalizers = {"plain_spaces"};
  if (architecture.find("bert") == std::string_view::npos && fields.model != "bert") return;
  // A file that names no such token has one of the usual spellings.
  const auto mend = [&](std::optional<uint32_t>& id, std::string_view key, auto... spellings) {
    const auto named = file.GetUint(fmt::format("tokenizer.ggml.{}_token_id", key));
    if (named.ok() && *named < fields.tokens.size()) id = *named;
    for (const char* text : {spellings...}) id = id ? id : IdOfSpelling(fields, text);
  };
  mend(fields.bos, "cls", "[CLS]", "<s>");
  mend(fields.eos, "seperator", "[SEP]", "</s>");
  mend(fields.unk, "unknown", "[UNK]", "<unk>");
  fields.add_bos = fields.add_eos = true;
  const bool is_like_roberta = fields.eos == IdOfSpelling(fields, "</s>");
  if (fields.eos) fields.separating_ids.assign(is_like_roberta ? 2 : 1, *fields.eos);
  fields.has_segments = !is_like_roberta;
  fields.nfc = fields.pre == "modern-bert";
  std::vector<std::string_view>& steps = fields.normalizers;
  if (!fields.charsmap.empty()) steps.emplace_back("charsmap");
  if (fields.model == "t5" && fields.remove_extra_whitespaces != false) steps.emplace_back("words");
  if (fields.model != "bert") return;
  // Older files do not say whether they are cased, but their vocabulary shows it.
  const std::string prefix = "tokenizer.ggml.normalizer.";
  const bool lowers =
      file.FindBool(prefix + "lowercase").value_or(!IdOfSpelling(fields, "\u2581A"));
  steps = {"clean_text", "handle_chinese_chars"};
  if (file.FindBool(prefix + "strip_accents").value_or(lowers)) steps.emplace_back("strip_accents");
  if (lowers) steps.emplace_back("lowercase");
}

// Ollama's converter writes "default", or nothing, for pre-tokenizers that its runner knows by family.
void RepairOllamasNames(const GgufFile& file, TokenizerFields& fields) {
  if (fields.model == "llama" && fields.pre == "gemma4" && !fields.merges.empty())
    fields.model = "gemma4";
  if (fields.model != "gpt2" || (!fields.pre.empty() && fields.pre != "default")) return;
  const std::string_view architecture = file.FindString("general.architecture").value_or("");
  if (architecture == "mistral3") fields.pre = "tekken";
  if (architecture == "lfm2") fields.pre = "lfm2";
  if (architecture == "llama" && IdOfSpelling(fields, "<|start_header_id|>").has_value())
    fields.pre = "llama-bpe";
}

}  // namespace

void RepairTokenizerFields(const GgufFile& file, TokenizerFields& fields) {
  RepairOllamasNames(file, fields);
  // Kvasir writes such keys when it reads a folder, and then loses nothing.
  const auto is_own = [](const GgufEntry& entry) {
    return entry.key.starts_with("tokenizer.kvasir.");
  };
  if (std::ranges::any_of(file.entries(), is_own)) return;
  RepairEndTokens(file, fields);
  RepairPhi3Markers(file, fields);
  RepairEncoder(file, fields);
  // The first files of Gemma 4 say false, because its template writes the token. Other text needs
  // it too.
  if (fields.model == "gemma4" && fields.bos.has_value()) fields.add_bos = true;
}

}  // namespace kvasir
