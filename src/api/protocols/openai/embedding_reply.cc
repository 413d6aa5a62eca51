#include "api/protocols/openai/embedding_reply.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/json.h"

namespace kvasir {
namespace {

// About what a number takes in the text of a reply. In memory it takes less.
constexpr size_t kNumberBytes = 13;

std::string Base64Of(std::span<const float> numbers) {
  constexpr char kDigits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
  std::string bytes;
  for (const float number : numbers) {
    const uint32_t bits = std::bit_cast<uint32_t>(number);
    for (int shift = 0; shift < 32; shift += 8) bytes += static_cast<char>(bits >> shift);
  }
  std::string out;
  for (size_t i = 0; i < bytes.size(); i += 3) {
    uint32_t group = 0;
    for (size_t j = i; j < i + 3; ++j) {
      group = group << 8 | (j < bytes.size() ? static_cast<uint8_t>(bytes[j]) : 0u);
    }
    for (int digit = 3; digit >= 0; --digit) out += kDigits[group >> (6 * digit) & 63];
  }
  const size_t padding = (3 - bytes.size() % 3) % 3;
  return out.replace(out.size() - padding, padding, padding, '=');
}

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
      text += '"' + Base64Of(embedding) + '"';
    } else {
      for (size_t j = 0; j < embedding.size(); ++j) {
        text += fmt::format("{}{}", j == 0 ? '[' : ',', embedding[j]);
      }
      text += ']';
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
