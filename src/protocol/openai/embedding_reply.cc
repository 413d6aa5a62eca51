#include "protocol/openai/embedding_reply.h"

#include <absl/strings/escaping.h>
#include <fmt/compile.h>

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/json.h"

namespace kvasir {
namespace {

// About what a number takes in the text of a reply. In memory it takes less.
constexpr size_t kNumberBytes = 13;

std::span<const double> FirstNumbers(std::span<const double> vector, uint32_t dimensions) {
  return dimensions > 0 && dimensions < vector.size() ? vector.first(dimensions) : vector;
}

double InverseLength(std::span<const double> vector) {
  double squares = 0;
  for (const double number : vector) squares += number * number;
  return squares > 0 ? 1.0 / std::sqrt(squares) : 0.0;
}

std::vector<float> ScaledFloats(std::span<const double> vector, double scale) {
  std::vector<float> scaled;
  for (const double number : vector) scaled.push_back(static_cast<float>(number * scale));
  return scaled;
}

}  // namespace

std::vector<float> NormalizedEmbedding(std::span<const double> pooled, uint32_t dimensions) {
  pooled = FirstNumbers(pooled, dimensions);
  return ScaledFloats(pooled, InverseLength(pooled));
}

std::string FormatEmbeddings(const std::string& model, const EmbeddingForm& form,
                             const std::vector<std::vector<double>>& pooled,
                             const UsageCounts& usage) {
  std::string text = form.is_list ? "[" : "{\"object\":\"list\",\"data\":[";
  for (size_t i = 0; i < pooled.size(); ++i) {
    const std::vector<float> embedding =
        form.normalizes ? NormalizedEmbedding(pooled[i], form.dimensions)
                        : ScaledFloats(FirstNumbers(pooled[i], form.dimensions), 1);
    if (i > 0) text += ',';
    if (!form.is_list)
      text += fmt::format("{{\"object\":\"embedding\",\"index\":{},\"embedding\":", i);
    if (form.base64) {
      const auto* const bytes = reinterpret_cast<const char*>(embedding.data());
      text += '"' + absl::Base64Escape({bytes, embedding.size() * sizeof(float)}) + '"';
    } else {
      text += '[';
      char digits[32];
      for (const float number : embedding)
        text.append(digits, fmt::format_to(digits, FMT_COMPILE("{},"), number) - digits);
      text.back() = ']';
    }
    if (!form.is_list) text += '}';
  }
  text += ']';
  if (form.is_list) return text;
  text += fmt::format(",\"model\":{},\"usage\":{{\"prompt_tokens\":{},\"total_tokens\":{}}}}}",
                      DumpJson(model), usage.prompt_tokens, usage.prompt_tokens);
  return text;
}

EmbeddingsWriter::EmbeddingsWriter(std::string model, const EmbeddingForm& form, OwnLengths lengths,
                                   size_t input_count, size_t width)
    : model_(std::move(model)),
      form_(form),
      lengths_(std::move(lengths)),
      width_(width),
      vectors_(input_count) {}

void EmbeddingsWriter::AddVector(size_t prompt, std::vector<double>&& vector) {
  if (!form_.normalizes && (lengths_.are_one || !lengths_.factors.empty())) {
    const double factor = lengths_.are_one ? InverseLength(vector) : lengths_.factors[prompt];
    for (double& number : vector) number *= factor;
  }
  vectors_[prompt] = std::move(vector);
  ++added_count_;
}

// Vectors may arrive out of order, and then wait for the earlier ones.
std::string EmbeddingsWriter::TakePart() {
  const bool is_first = taken_count_ == 0;
  std::vector<std::vector<double>> ready;
  while (taken_count_ < vectors_.size() && !vectors_[taken_count_].empty())
    ready.push_back(std::move(vectors_[taken_count_++]));
  if (ready.empty()) return {};
  std::string text = FormatEmbeddings(model_, form_, ready, {});
  text.front() = is_first ? '[' : ',';
  text.pop_back();
  return text;
}

size_t EmbeddingsWriter::bytes() const {
  return (has_parts() ? added_count_ - taken_count_ : vectors_.size()) * width_ * kNumberBytes;
}

std::string EmbeddingsWriter::Finish(const UsageCounts& usage) {
  if (has_parts()) return TakePart() + ']';
  if (form_.is_list) explanation_.reset();
  return WithExplanation(FormatEmbeddings(model_, form_, vectors_, usage), explanation_);
}

}  // namespace kvasir
