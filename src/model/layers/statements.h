// The forms in which a kind of part states its tensors, its cost and its settings (layers/part.h).
#ifndef KVASIR_MODEL_LAYERS_STATEMENTS_H_
#define KVASIR_MODEL_LAYERS_STATEMENTS_H_

#include <cstdint>
#include <initializer_list>
#include <span>
#include <string>
#include <string_view>
#include <variant>
#include <vector>

#include "base/status.h"

namespace kvasir {

// The widest row of activations. Products of two widths fit 64 bits.
inline constexpr uint32_t kMaxWidth = 1u << 17;

// Fails unless the kernels can multiply rows of this width. `what` names it in the message.
Status CheckWidth(std::string_view what, uint32_t width);
// Fails unless `cap` is 0 or a plausible soft cap.
Status CheckSoftCap(double cap);
// Fails unless `scale` is a plausible factor.
Status CheckScale(std::string_view what, double scale);

// A kind numbers its tensors from 0. These numbers are their roles; the last three are the norms
// around the part and the scale of its sum.
inline constexpr uint32_t kRoleCount = 32;
inline constexpr uint32_t kNormRole = kRoleCount - 3;
inline constexpr uint32_t kPostNormRole = kRoleCount - 2;
inline constexpr uint32_t kSumScaleRole = kRoleCount - 1;

struct TensorName {
  std::string_view name;      // After "blk.<layer>.".
  bool is_sensitive = false;  // Mixed quantizations give it more bits.
  bool has_layer = true;      // If false, `name` is the whole name.
};

// "blk.<layer>.<name>", the naming of all GGUF files.
std::string LayerTensorName(uint32_t layer, std::string_view name);

// A tensor that the forward pass reads, or some rows of one. Matrices are [rows, cols], row-major,
// in any WeightFormat. Vectors are float32.
struct TensorUse {
  std::string name;
  uint32_t role = 0;
  uint32_t cols = 0;       // Input features, or the vector's length.
  uint32_t file_rows = 0;  // Output features of the whole tensor; 0 marks a vector.
  uint32_t first_row = 0;  // The role has rows [first_row, first_row + rows) of it.
  uint32_t rows = 0;
  uint32_t vector_count = 1;  // A tensor may hold several vectors, which are read as one span.
  double read_share = 1.0;    // The share of the rows that one token reads: those of its experts.
  bool is_widened = false;    // Vectors of any format, which become float32 at load.
  bool is_table = false;      // It stays on the disk (model/disk_table.h).

  bool is_vector() const { return file_rows == 0; }
};

// Collects the tensors of one part, in the order in which they will lie in memory.
class TensorList {
 public:
  struct Rows {
    uint32_t role;
    uint32_t count;
  };

  // `names` is indexed by role.
  TensorList(uint32_t layer, std::span<const TensorName> names, std::vector<TensorUse>& out)
      : layer_(layer), names_(names), out_(out) {}

  void Vector(uint32_t role, uint32_t length) { Fused(role, {{role, 0}}, length); }
  void Vectors(uint32_t role, uint32_t count, uint32_t length) {
    Vector(role, length);
    out_.back().vector_count = count;
  }
  void Matrix(uint32_t role, uint32_t rows, uint32_t cols) { Fused(role, {{role, rows}}, cols); }
  void WidenedVectors(uint32_t role, uint32_t count, uint32_t length) {
    Vectors(role, count, length);
    out_.back().is_widened = true;
  }
  void Table(uint32_t role, uint32_t rows, uint32_t cols) {
    Matrix(role, rows, cols);
    out_.back().is_table = true;
  }
  void PartlyRead(uint32_t role, uint32_t rows, uint32_t cols, double share) {
    Matrix(role, rows, cols);
    out_.back().read_share = share;
  }
  // For tensors whose whole names the part knows.
  void NamedVectors(const std::string& name, uint32_t role, uint32_t count, uint32_t length) {
    out_.push_back({.name = name, .role = role, .cols = length, .vector_count = count});
  }
  void NamedMatrix(const std::string& name, uint32_t role, uint32_t rows, uint32_t cols) {
    out_.push_back({.name = name, .role = role, .cols = cols, .file_rows = rows, .rows = rows});
  }
  // One matrix of the file, with the name of `role`, whose rows serve several roles in turn.
  void Fused(uint32_t role, std::initializer_list<Rows> pieces, uint32_t cols);

 private:
  uint32_t layer_;
  std::span<const TensorName> names_;
  std::vector<TensorUse>& out_;
};

// Multiply-accumulates that a part needs for one token.
struct PartCost {
  uint64_t matrix_macs = 0;
  uint64_t keeping_macs = 0;     // The share of matrix_macs that computes what the cache keeps.
  uint64_t macs_per_seen = 0;    // For each token that this one looks at.
  uint32_t max_seen_tokens = 0;  // 0: no limit.
  uint64_t expert_macs = 0;      // The share of matrix_macs in routed experts.
  double chosen_share = 1.0;     // The share of those experts that a token uses.
};

// A value that changes what a model computes.
struct ModelSetting {
  struct Choice {
    int number;             // Enters the names of KV blocks.
    std::string_view name;  // For people.

    friend bool operator==(const Choice&, const Choice&) = default;
  };

  std::string_view name;
  std::variant<bool, uint32_t, double, Choice, std::vector<float>> value;

  // The value in a form that is exact and the same on every machine.
  std::string ExactText() const;

  friend bool operator==(const ModelSetting&, const ModelSetting&) = default;
};

// Words about a part for the line of `kvasir inspect` that has this label.
struct Phrase {
  std::string_view label;
  std::string text;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_STATEMENTS_H_
