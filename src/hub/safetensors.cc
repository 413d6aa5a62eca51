#include "hub/safetensors.h"

#include <algorithm>
#include <cstring>
#include <nlohmann/json.hpp>
#include <set>
#include <utility>

#include "base/counted.h"
#include "gguf/quoted_text.h"
#include "hub/config.h"

namespace kvasir {
namespace {

// The begin and end of a tensor's bytes, if `offsets` is such a pair.
std::optional<std::pair<uint64_t, uint64_t>> RangeIn(const SortedJson* offsets) {
  if (offsets == nullptr || !offsets->is_array() || offsets->size() != 2) return std::nullopt;
  const SortedJson& begin = (*offsets)[0];
  const SortedJson& end = (*offsets)[1];
  if (!begin.is_number_unsigned() || !end.is_number_unsigned()) return std::nullopt;
  const std::pair range(begin.get<uint64_t>(), end.get<uint64_t>());
  return range.first <= range.second ? std::optional(range) : std::nullopt;
}

// Errors go into entry.status().
Safetensor ReadSafetensor(const HubConfig& entry, std::span<const std::byte> data) {
  Safetensor tensor;
  tensor.type = entry.Text("dtype");
  if (tensor.type == "F32" || tensor.type == "F16" || tensor.type == "BF16") {
    tensor.format = FindWeightFormat(tensor.type);
  }
  if (!entry.Has("shape")) entry.Fail("shape", "is missing");
  for (const int32_t size : entry.Counts("shape"))
    tensor.shape.push_back(static_cast<uint64_t>(size));
  if (tensor.shape.size() > kMaxSafetensorDims) {
    entry.Fail("shape", fmt::format("has more than {} dimensions", kMaxSafetensorDims));
  }
  const auto range = RangeIn(entry.Find("data_offsets"));
  if (!range.has_value()) {
    entry.Fail("data_offsets", "is not a begin and an end");
  } else if (range->second > data.size()) {
    entry.Fail(
        "data_offsets",
        fmt::format("lies beyond the {} bytes of data; is the download complete?", data.size()));
  } else {
    tensor.bytes = data.subspan(range->first, range->second - range->first);
  }
  const bool has_bytes = tensor.type == "U8" || tensor.type.starts_with("F8_");
  if (!tensor.format.has_value() && !has_bytes) return tensor;
  uint64_t bytes = has_bytes ? 1 : TraitsOf(*tensor.format).block_bytes;
  bool overflows = false;
  for (const uint64_t size : tensor.shape) overflows |= __builtin_mul_overflow(bytes, size, &bytes);
  if (overflows || bytes != tensor.bytes.size()) {
    entry.Fail("shape", fmt::format("does not fit {} bytes of {}", tensor.bytes.size(),
                                    Quoted(tensor.type)));
  }
  return tensor;
}

bool IsPlainFileName(std::string_view name) {
  constexpr size_t kMaxFileNameBytes = 255;
  const auto is_odd = [](char c) { return c == '/' || c == '\\' || static_cast<uint8_t>(c) < ' '; };
  return !name.empty() && name.size() <= kMaxFileNameBytes && name != "." && name != ".." &&
         std::none_of(name.begin(), name.end(), is_odd);
}

}  // namespace

StatusOr<std::vector<Safetensor>> ReadSafetensors(std::string_view name,
                                                  std::span<const std::byte> file) {
  const std::string_view text(reinterpret_cast<const char*>(file.data()), file.size());
  if (text.starts_with("version https://git-lfs")) {
    return InvalidArgument("{}: is a git-lfs pointer; fetch the file with 'git lfs pull'", name);
  }
  uint64_t header_bytes = 0;
  if (text.size() <= sizeof(header_bytes) || text[sizeof(header_bytes)] != '{') {
    return InvalidArgument("{}: is not a safetensors file; it begins {}", name, Quoted(text, 24));
  }
  std::memcpy(&header_bytes, file.data(), sizeof(header_bytes));
  if (header_bytes > file.size() - sizeof(header_bytes)) {
    return InvalidArgument("{}: has {} bytes, but its header takes {}; is the download complete?",
                           name, file.size(), header_bytes);
  }
  KV_ASSIGN_OR_RETURN(const HubConfig header,
                      HubConfig::Parse(fmt::format("{}: header", name),
                                       text.substr(sizeof(header_bytes), header_bytes)));
  const std::span<const std::byte> data = file.subspan(sizeof(header_bytes) + header_bytes);
  std::vector<Safetensor> tensors;
  for (const auto& item : header.json().items()) {
    if (item.key() == "__metadata__") continue;
    if (item.key().find('|') != std::string::npos) {
      return InvalidArgument("{}: tensor {}: a name must not contain '|'", name,
                             Quoted(item.key()));
    }
    tensors.push_back(ReadSafetensor(header.Child(item.key()), data));
    tensors.back().name = item.key();
    KV_RETURN_IF_ERROR(header.status());
  }
  std::stable_sort(tensors.begin(), tensors.end(), [](const Safetensor& a, const Safetensor& b) {
    return std::pair(a.bytes.data(), a.bytes.size()) < std::pair(b.bytes.data(), b.bytes.size());
  });
  size_t end = 0;
  for (const Safetensor& tensor : tensors) {
    const auto begin = static_cast<size_t>(tensor.bytes.data() - data.data());
    if (begin != end) {
      return InvalidArgument(
          "{}: tensor {}: its data begins at {}, but the data before it ends at {}", name,
          Quoted(tensor.name), begin, end);
    }
    end += tensor.bytes.size();
  }
  if (end != data.size()) {
    return InvalidArgument("{}: has {} at its end outside all tensors", name,
                           Counted(data.size() - end, "byte"));
  }
  return tensors;
}

StatusOr<std::map<std::string, std::string>> ReadShardIndex(std::string_view json) {
  constexpr std::string_view kName = "model.safetensors.index.json";
  KV_ASSIGN_OR_RETURN(const HubConfig index, HubConfig::Parse(kName, json));
  const HubConfig map = index.Child("weight_map");
  if (map.json().empty()) index.Fail("weight_map", "lists no tensors");
  KV_RETURN_IF_ERROR(index.status());
  std::map<std::string, std::string> files;
  std::set<std::string_view> shards;
  for (const auto& item : map.json().items()) {
    const std::string* file = item.value().get_ptr<const std::string*>();
    if (file == nullptr || !IsPlainFileName(*file)) {
      return InvalidArgument("{}: tensor {}: {} is not the name of a file in this folder", kName,
                             Quoted(item.key()),
                             Quoted(file == nullptr ? DumpSortedJson(item.value()) : *file));
    }
    shards.insert(files[item.key()] = *file);
  }
  if (shards.size() > kMaxShards) {
    return InvalidArgument("{}: lists {} files, at most {} can be opened", kName, shards.size(),
                           kMaxShards);
  }
  return files;
}

}  // namespace kvasir
