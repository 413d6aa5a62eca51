#include "model/config/report.h"

#include <algorithm>
#include <functional>
#include <utility>

#include "base/check.h"
#include "gguf/tokenizer_fields.h"
#include "kernels/weights/narrow_formats.h"
#include "model/config/architecture.h"

namespace kvasir {
namespace {

// Bytes of one token's K and V in all layers, or in those with a window.
uint64_t KeptBytes(const ModelConfig& config, KvType type, bool windows_only) {
  uint64_t bytes = 0;
  for (const std::optional<KeptKv>& kept : KeptKvOf(config)) {
    if (!kept.has_value() || (windows_only && kept->window == 0)) continue;
    const uint64_t unit =
        KUnitBytes(type, kept->k_dim) + (kept->latent ? 0 : VUnitBytes(type, kept->v_dim));
    bytes += kept->kv_heads * unit / kUnitTokens + IndexKeyBytes(kept->index_dim) / kGroupTokens;
  }
  return bytes;
}

void TotalByFormat(const GgufFile& file, bool is_compact, ModelReport& report) {
  std::map<std::pair<WeightFormat, std::string_view>, FormatTotal> totals;
  for (const GgufTensor& tensor : file.tensors()) {
    const NarrowFormat* const narrow = tensor.narrow;
    const bool stays = is_compact && narrow != nullptr && tensor.format == WeightFormat::kIQ_WIDE;
    const std::string_view name = stays ? narrow->name : TraitsOf(tensor.format).name;
    const auto cols = static_cast<uint32_t>(tensor.cols());
    const size_t row_bytes = stays ? size_t{cols} / narrow->block_values * narrow->block_bytes
                                   : StoredRowBytes(tensor.format, cols);
    FormatTotal& total = totals[{tensor.format, name}];
    total.name = name;
    total.tensor_count += 1;
    total.bytes += tensor.rows() * row_bytes;
    total.values += tensor.rows() * tensor.cols();
    if (narrow != nullptr && !stays && tensor.format != WeightFormat::kNVFP4) {
      ++total.widened[narrow->name];
    }
  }
  report.formats.clear();
  report.tensor_bytes = report.parameter_count = 0;
  for (const auto& [key, total] : totals) {
    report.formats.push_back(total);
    report.tensor_bytes += total.bytes;
    report.parameter_count += total.values;
  }
  std::ranges::stable_sort(report.formats, std::greater(), &FormatTotal::bytes);
}

TokenizerReport ReportTokenizer(const TokenizerFields& fields) {
  TokenizerReport report;
  report.model = fields.model;
  report.pre = fields.pre;
  report.token_count = fields.tokens.size();
  report.merge_count = fields.merges.size();
  for (const TokenKind kind : fields.kinds) {
    report.control_count += kind == TokenKind::kControl;
    report.user_defined_count += kind == TokenKind::kUserDefined;
    report.byte_count += kind == TokenKind::kByte;
  }
  report.bos_id = fields.bos;
  report.eos_id = fields.eos;
  report.eot_id = fields.eot;
  report.unknown_id = fields.unk;
  report.padding_id = fields.pad;
  report.add_bos = fields.add_bos;
  report.add_eos = fields.add_eos;
  return report;
}

}  // namespace

uint64_t KvBytesPerToken(const ModelConfig& config, KvType type) {
  return KeptBytes(config, type, /*windows_only=*/false);
}

uint64_t WindowKvBytesPerToken(const ModelConfig& config, KvType type) {
  return KeptBytes(config, type, /*windows_only=*/true);
}

StatusOr<ModelReport> BuildModelReport(const GgufFile& file) {
  ModelReport report;
  KV_ASSIGN_OR_RETURN(const std::string_view architecture, file.GetString("general.architecture"));
  KV_ASSIGN_OR_RETURN(const std::string_view name, file.GetStringOr("general.name", ""));
  report.architecture = architecture;
  report.name = name;
  report.version = file.version();
  report.file_bytes = file.file_bytes();
  report.tensor_count = file.tensors().size();
  report.alignment = file.alignment();
  TotalByFormat(file, /*is_compact=*/false, report);
  if (!file.tensors().empty() && IsTextEncoder(file)) {
    const StatusOr<TextEncoderSettings> settings = ReadTextEncoderSettings(file);
    if (settings.ok()) report.text_encoder = *settings;
    report.model_problem = MessageOf(settings.status());
  } else if (!file.tensors().empty()) {
    StatusOr<ModelConfig> config = ReadModelConfig(file);
    if (config.ok()) {
      for (const std::string_view unused : UnusedTensors(file, *config)) {
        report.unused_tensors.emplace_back(unused);
      }
      report.config = *std::move(config);
    } else {
      report.model_problem = MessageOf(config.status());
    }
  }
  if (file.FindEntry("tokenizer.ggml.model") != nullptr) {
    const StatusOr<TokenizerFields> fields = ReadTokenizerFields(file);
    if (fields.ok()) {
      report.tokenizer = ReportTokenizer(*fields);
      if (fields->chat_template.has_value()) report.chat_template = *fields->chat_template;
    } else {
      report.tokenizer_problem = MessageOf(fields.status());
    }
  }
  return report;
}

void ReportAsCompact(const GgufFile& file, ModelReport& report) {
  TotalByFormat(file, /*is_compact=*/true, report);
}

}  // namespace kvasir
