#include "api/protocols/openai/embedding_reply.h"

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

}  // namespace

std::vector<float> NormalizedEmbedding(std::span<const double> pooled, uint32_t dimensions) {
  if (dimensions > 0) pooled = pooled.first(std::min<size_t>(dimensions, pooled.size()));
  double squares = 0;
  for (const double number : pooled) squares += number * number;
  const double scale = squares > 0 ? 1.0 / std::sqrt(squares) : 0.0;
  std::vector<float> embedding;
  for (const double number : pooled) embedding.push_back(static_cast<float>(number * scale));
  return embedding;
}

std::string FormatEmbeddings(const std::string& model, const EmbeddingForm& form,
                             const std::vector<std::vector<double>>& pooled,
                             const UsageCounts& usage) {
  std::string text = "{\"object\":\"list\",\"data\":[";
  for (size_t i = 0; i < pooled.size(); ++i) {
    const std::vector<float> embedding = NormalizedEmbedding(pooled[i], form.dimensions);
    if (i > 0) text += ',';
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
    text += '}';
  }
  text += fmt::format("],\"model\":{},\"usage\":{{\"prompt_tokens\":{},\"total_tokens\":{}}}}}",
                      DumpJson(model), usage.prompt_tokens, usage.prompt_tokens);
  return text;
}

EmbeddingsWriter::EmbeddingsWriter(std::string model, const EmbeddingForm& form, size_t input_count,
                                   size_t width)
    : model_(std::move(model)),
      form_(form),
      bytes_(input_count * width * kNumberBytes),
      vectors_(input_count) {}

void EmbeddingsWriter::AddVector(size_t prompt, std::vector<double>&& vector) {
  vectors_[prompt] = std::move(vector);
}

std::string EmbeddingsWriter::Finish(const UsageCounts& usage) {
  return WithExplanation(FormatEmbeddings(model_, form_, vectors_, usage), explanation_);
}

}  // namespace kvasir
