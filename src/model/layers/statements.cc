#include "model/layers/statements.h"

#include <array>
#include <cstdio>

#include "base/check.h"
#include "kernels/matmul/matmul.h"

namespace kvasir {
namespace {

// Exact, whereas a decimal form could merge two configurations. It enters the names of KV blocks, so it
// cannot come from fmt, whose releases print zero differently.
std::string HexFloatText(double number) {
  std::array<char, 32> text = {};
  std::snprintf(text.data(), text.size(), "%a", number);
  return text.data();
}

}  // namespace

Status CheckWidth(std::string_view what, uint32_t width) {
  if (width % kActivationBlock == 0) return OkStatus();
  return InvalidArgument("the {} of {} is not a multiple of {}", what, width, kActivationBlock);
}

Status CheckSoftCap(double cap) {
  if (cap == 0.0 || (cap >= 1e-3 && cap <= 1e6)) return OkStatus();
  return InvalidArgument("a soft cap of {} is not within 0.001 to 1000000", cap);
}

Status CheckScale(std::string_view what, double scale) {
  if (scale >= 1e-6 && scale <= 1e6) return OkStatus();
  return InvalidArgument("the scale of {} is {:g}, not within 0.000001 to 1000000", what, scale);
}

std::string LayerTensorName(uint32_t layer, std::string_view name) {
  return fmt::format("blk.{}.{}", layer, name);
}

void TensorList::Fused(uint32_t role, std::initializer_list<Rows> pieces, uint32_t cols) {
  KV_CHECK_LT(role, names_.size());
  TensorUse use{.name = LayerTensorName(layer_, names_[role].name), .cols = cols};
  if (!names_[role].has_layer) use.name = names_[role].name;
  for (const Rows& piece : pieces) use.file_rows += piece.count;
  for (const Rows& piece : pieces) {
    KV_CHECK_LT(piece.role, kNormRole);
    use.role = piece.role;
    use.rows = piece.count;
    out_.push_back(use);
    use.first_row += piece.count;
  }
}

std::string ModelSetting::ExactText() const {
  struct {
    std::string operator()(bool flag) const { return fmt::format("{}", flag); }
    std::string operator()(uint32_t count) const { return fmt::format("{}", count); }
    std::string operator()(double number) const { return HexFloatText(number); }
    std::string operator()(const Choice& choice) const { return fmt::format("{}", choice.number); }
    std::string operator()(const std::vector<float>& numbers) const {
      std::string text;
      for (const float number : numbers) text += " " + HexFloatText(number);
      return text;
    }
  } print;
  return std::visit(print, value);
}

}  // namespace kvasir
