#include "hub/model_outline.h"

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <memory>
#include <optional>
#include <span>
#include <string_view>
#include <utility>
#include <vector>

#include "base/byte_size.h"
#include "gguf/output.h"
#include "gguf/parser.h"
#include "hub/model_source.h"
#include "hub/quantize.h"
#include "hub/safetensors.h"
#include "io/mapped_file.h"

namespace kvasir {
namespace {

constexpr uint64_t kFirstPieceBytes = uint64_t{256} << 10;
constexpr uint64_t kMaxOutlineBytes = uint64_t{32} << 20;  // Gemma 4's header has half of this.

// The tensors that are read when a model is opened, by their names in a GGUF file or in a folder. With
// zeros in them, a good model would look broken. tests/e2e/outlines_test.py notices a missing name.
bool HoldsSetting(std::string_view name) {
  const auto endings = {"_outer_scale_denominator", ".layer_multipliers", ".ngram_heads_offsets",
                        ".ngram_heads_vocab_sizes"};
  return name.starts_with("rope_") ||
         std::ranges::any_of(endings, [name](const char* end) { return name.ends_with(end); });
}

// Writes into a sparse file of `file_bytes`, which is created if it is missing.
Status WriteSparse(const std::string& path, uint64_t file_bytes, uint64_t offset,
                   std::string_view bytes) {
  std::ofstream(path, std::ios::app).close();
  std::error_code error;
  std::filesystem::resize_file(path, file_bytes, error);
  std::fstream file(path, std::ios::in | std::ios::out | std::ios::binary);
  file.seekp(static_cast<std::streamoff>(offset));
  file.write(bytes.data(), static_cast<std::streamsize>(bytes.size()));
  file.close();
  return !error && file ? OkStatus() : Internal("{}: cannot be written", path);
}

// The ranges of a file that must be fetched besides its first `known` bytes; nullopt if its header
// may be longer. Zeros follow those bytes, so a header that is cut off looks like a damaged one.
using ByteRanges = std::vector<std::pair<uint64_t, uint64_t>>;
std::optional<ByteRanges> RangesAfterHeader(const MappedFile& file, uint64_t known) {
  const std::span<const std::byte> bytes = file.bytes();
  ByteRanges ranges;
  const auto add = [&](std::string_view name, std::span<const std::byte> tensor) {
    // A setting is a few numbers. Opening the model refuses a tensor of another size.
    if (HoldsSetting(name) && !tensor.empty() && tensor.size() <= kFirstPieceBytes)
      ranges.emplace_back(static_cast<uint64_t>(tensor.data() - bytes.data()), tensor.size());
  };
  if (file.path().ends_with(".safetensors")) {
    uint64_t header_bytes = 0;
    std::memcpy(&header_bytes, bytes.data(), sizeof(header_bytes));
    if (header_bytes > known - sizeof(header_bytes)) return std::nullopt;
    const StatusOr<std::vector<Safetensor>> tensors = ReadSafetensors(file.path(), bytes);
    if (!tensors.ok()) return ranges;  // Opening the model reports the damage.
    for (const Safetensor& tensor : *tensors) add(tensor.name, tensor.bytes);
    return ranges;
  }
  const StatusOr<GgufFile> gguf = GgufParser(bytes, NarrowTensors::kAccept).Run();
  if (gguf.status().code() == StatusCode::kUnimplemented) return ranges;
  if (!gguf.ok() || gguf->data_begin() > known) return std::nullopt;
  for (const GgufTensor& tensor : gguf->tensors()) add(tensor.name, tensor.bytes);
  return ranges;
}

}  // namespace

ModelOutline::ModelOutline() {
  std::error_code error;
  std::string folder = std::filesystem::temp_directory_path(error) / "kvasir-outline-XXXXXX";
  if (!error && mkdtemp(folder.data()) != nullptr) folder_ = std::move(folder);
}

ModelOutline::~ModelOutline() {
  std::error_code error;
  if (!folder_.empty()) std::filesystem::remove_all(folder_, error);
}

StatusOr<std::string> ModelOutline::PlaceFor(const std::string& name) const {
  if (folder_.empty()) return Internal("there is no temporary folder for its headers; set TMPDIR");
  const std::filesystem::path path = folder_ + "/" + name;
  std::error_code error;  // Writing the file reports it.
  std::filesystem::create_directories(path.parent_path(), error);
  return path.string();
}

Status ModelOutline::AddRemote(const std::string& name, const FetchOptions& file) {
  KV_ASSIGN_OR_RETURN(const std::string path, PlaceFor(name));
  for (uint64_t known = 0; known < kMaxOutlineBytes;) {
    KV_ASSIGN_OR_RETURN(const FilePiece piece,
                        FetchBytes(file, known, std::max(known, kFirstPieceBytes)));
    KV_RETURN_IF_ERROR(WriteSparse(path, piece.file_bytes, known, piece.bytes));
    known += piece.bytes.size();
    if (known == piece.file_bytes) return OkStatus();
    const StatusOr<MappedFile> mapped = MappedFile::Open(path);
    if (absl::IsResourceExhausted(mapped.status())) {
      return ResourceExhausted("there is not enough memory to map a file of {}",
                               ShownBytes(piece.file_bytes));
    }
    KV_RETURN_IF_ERROR(mapped.status());
    const std::optional<ByteRanges> ranges = RangesAfterHeader(*mapped, known);
    if (!ranges.has_value()) continue;
    for (const auto& [offset, count] : *ranges) {
      if (offset + count <= known) continue;
      KV_ASSIGN_OR_RETURN(const FilePiece setting, FetchBytes(file, offset, count));
      KV_RETURN_IF_ERROR(WriteSparse(path, piece.file_bytes, offset, setting.bytes));
    }
    return OkStatus();
  }
  return InvalidArgument("{} is damaged or cut off, or its header is longer than {}", name,
                         ShownBytes(kMaxOutlineBytes));
}

Status ModelOutline::AddLink(const std::string& name, const std::string& target) {
  KV_ASSIGN_OR_RETURN(const std::string place, PlaceFor(name));
  std::error_code error;
  std::filesystem::create_symlink(std::filesystem::absolute(target, error), place, error);
  return error ? Internal("{}: cannot create a link: {}", folder_, error.message()) : OkStatus();
}

StatusOr<std::string> ModelOutline::AddQuantized(const std::string& source,
                                                 const QuantizeType& type) {
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> model, ModelSource::Open(source));
  KV_ASSIGN_OR_RETURN(const std::vector<PlannedTensor> plan,
                      PlanQuantization(*model, type, /*allow_requantize=*/false));
  const GgufOutput layout = LayOutGguf(model->gguf(), plan, type.file_type);
  KV_ASSIGN_OR_RETURN(std::string path, PlaceFor(".quantized"));
  KV_RETURN_IF_ERROR(WriteSparse(path, layout.file_bytes, 0, layout.header));
  for (size_t i = 0; i < plan.size(); ++i) {
    if (!HoldsSetting(plan[i].tensor->name)) continue;
    const std::span<const std::byte> bytes = plan[i].tensor->bytes;
    KV_RETURN_IF_ERROR(WriteSparse(path, layout.file_bytes, layout.offsets[i],
                                   {reinterpret_cast<const char*>(bytes.data()), bytes.size()}));
  }
  return path;
}

}  // namespace kvasir
