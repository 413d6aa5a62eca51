#include "model/layers/ngram_table.h"

#include "base/grouped.h"

namespace kvasir {

Status NgramTable::Check(uint32_t /*context_length*/) const {
  if (order() < 2 || heads.empty() || heads.size() % (order() - 1) != 0) {
    return InvalidArgument("{} heads do not suit n-grams of 2 to {} tokens", heads.size(), order());
  }
  if (head_dim > kMaxWidth / heads.size()) {
    return InvalidArgument("{} n-gram heads of {} are wider than {}", heads.size(), head_dim,
                           kMaxWidth);
  }
  for (const Head& head : heads) {
    if (head.rows == 0 || head.rows > table_rows || head.first_row > table_rows - head.rows) {
      return InvalidArgument(
          "an n-gram head of {} rows from row {} on is not within the table's {}", head.rows,
          head.first_row, table_rows);
    }
  }
  KV_RETURN_IF_ERROR(CheckWidth("width of all n-gram heads", width()));
  return CheckTaps(State().taps);
}

void NgramTable::ListTensors(uint32_t d_model, TensorList& list) const {
  list.Table(kTable, table_rows, head_dim);
  list.Matrix(kKey, channels, width());
  list.Matrix(kValue, d_model, width());
  for (const Role norm : {kKeyNorm, kStreamNorm, kInputNorm}) list.Vector(norm, channels);
  list.WidenedVectors(kTaps, channels, taps);
}

PartCost NgramTable::Cost(uint32_t d_model) const {
  const uint64_t macs = uint64_t{channels + d_model} * width();
  return {.matrix_macs = macs, .keeping_macs = macs};
}

std::vector<ModelSetting> NgramTable::Settings() const {
  // A float holds a quarter of these numbers exactly.
  std::vector<float> hashes;
  const auto add = [&](uint64_t number) {
    for (int shift = 0; shift < 64; shift += 16)
      hashes.push_back(static_cast<uint16_t>(number >> shift));
  };
  for (const uint64_t multiplier : multipliers) add(multiplier);
  for (const Head& head : heads) {
    add(head.first_row);
    add(head.rows);
  }
  return {{"ngram_order", order()},
          {"ngram_head_dim", head_dim},
          {"ngram_taps", taps},
          {"ngram_end_token", end_token},
          {"ngram_hashes", hashes}};
}

std::vector<Phrase> NgramTable::Describe() const {
  return {{"n-grams", fmt::format("up to {} tokens, {} of {} rows read from the disk", order(),
                                  heads.size(), Grouped(table_rows))}};
}

}  // namespace kvasir
