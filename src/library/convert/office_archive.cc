#include "library/convert/office_archive.h"

#include <zip.h>

#include <algorithm>
#include <cstring>
#include <pugixml.hpp>
#include <sstream>
#include <utility>

#include "base/byte_size.h"
#include "base/strings.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// Names and attributes are looked up again for each child, so these bound the time of a pass.
constexpr int kMaxXmlDepth = 256;
constexpr size_t kMaxXmlNameBytes = 256, kMaxXmlValueBytes = 4096;

// By the end of the namespace's name.
constexpr std::pair<std::string_view, std::string_view> kUsualPrefixes[] = {
    {"/wordprocessingml/2006/main", "w:"},
    {"/wordprocessingml/main", "w:"},
    {"/officeDocument/2006/relationships", "r:"},
    {"/officeDocument/relationships", "r:"},
    {"/markup-compatibility/2006", "mc:"},
    {":xmlns:office:1.0", "office:"},
    {":xmlns:style:1.0", "style:"},
    {":xmlns:table:1.0", "table:"},
    {":xmlns:text:1.0", "text:"}};

// Stops at an element that lies too deep, or has too long a name.
class ElementCollector : public pugi::xml_tree_walker {
 public:
  bool for_each(pugi::xml_node& node) override {
    if (node.type() == pugi::node_element) elements.push_back(node);
    return depth() < kMaxXmlDepth && std::strlen(node.name()) <= kMaxXmlNameBytes;
  }

  std::vector<pugi::xml_node> elements;
};

// Only the data of drawings is so long.
void CutLongValues(const std::vector<pugi::xml_node>& elements) {
  for (const pugi::xml_node element : elements) {
    for (pugi::xml_attribute attribute : element.attributes()) {
      const std::string_view value = attribute.value();
      if (value.size() > kMaxXmlValueBytes)
        attribute = RepairUtf8(value.substr(0, kMaxXmlValueBytes)).c_str();
    }
  }
}

// pugixml knows no namespaces. `elements` begins with the root.
void UseUsualPrefixes(const std::vector<pugi::xml_node>& elements) {
  pugi::xml_node root = elements.front();
  std::map<std::string, std::string_view, std::less<>> usual;  // With their colons.
  for (const auto& [end_of_name, prefix] : kUsualPrefixes) {
    const std::string declaration = fmt::format("xmlns:{}", prefix.substr(0, prefix.size() - 1));
    for (const pugi::xml_attribute attribute : root.attributes()) {
      const std::string_view name = attribute.name();
      if (!name.starts_with("xmlns") || name == declaration) continue;
      if (!std::string_view(attribute.value()).ends_with(end_of_name)) continue;
      usual[name == "xmlns" ? "" : fmt::format("{}:", name.substr(name.find(':') + 1))] = prefix;
      root.remove_attribute(declaration.c_str());
      root.prepend_attribute(declaration.c_str()) = attribute.value();
    }
  }
  if (usual.empty()) return;
  const auto rename = [&usual](auto named) {
    const std::string_view name = named.name();
    const size_t prefix_size = name.find(':') + 1;
    if (const auto found = usual.find(name.substr(0, prefix_size)); found != usual.end())
      named.set_name(fmt::format("{}{}", found->second, name.substr(prefix_size)).c_str());
  };
  for (const pugi::xml_node element : elements) {
    rename(element);
    for (const pugi::xml_attribute attribute : element.attributes()) {
      if (std::string_view(attribute.name()).find(':') != std::string_view::npos) rename(attribute);
    }
  }
}

using ZipSource = std::unique_ptr<zip_source_t, void (*)(zip_source_t*)>;

// The archive shares the source with the caller. Null on failure.
zip_t* OpenZip(const ZipSource& source, int flags) {
  zip_t* const archive = zip_open_from_source(source.get(), flags, nullptr);
  if (archive != nullptr) zip_source_keep(source.get());
  return archive;
}

}  // namespace

// It writes a new archive, because libzip 1.7 frees the caller's buffer after changing one in memory.
StatusOr<std::string> Zipped(const std::map<std::string, std::string>& files) {
  const ZipSource whole(zip_source_buffer_create(nullptr, 0, /*freep=*/0, nullptr),
                        zip_source_free);
  zip_t* const archive = OpenZip(whole, ZIP_TRUNCATE);
  const auto add = [archive](const auto& file) {
    zip_source_t* const source =
        zip_source_buffer(archive, file.second.data(), file.second.size(), /*freep=*/0);
    const zip_int64_t index = zip_file_add(archive, file.first.c_str(), source, 0);
    if (index < 0) zip_source_free(source);
    return index >= 0 && zip_set_file_compression(archive, static_cast<zip_uint64_t>(index),
                                                  ZIP_CM_STORE, 0) == 0;
  };
  if (archive == nullptr || !std::ranges::all_of(files, add) || zip_close(archive) != 0) {
    zip_discard(archive);
    return InvalidArgument("its parts cannot be packed again");
  }
  zip_stat_t status = {};
  zip_source_stat(whole.get(), &status);
  std::string bytes(status.size, '\0');
  zip_source_open(whole.get());
  if (zip_source_read(whole.get(), bytes.data(), bytes.size()) == std::ssize(bytes)) return bytes;
  return InvalidArgument("its parts cannot be packed again");
}

StatusOr<std::unique_ptr<OfficeArchive>> OfficeArchive::Open(std::string_view bytes) {
  const ZipSource file(zip_source_buffer_create(bytes.data(), bytes.size(), /*freep=*/0, nullptr),
                       zip_source_free);
  std::unique_ptr<OfficeArchive> opened(new OfficeArchive());
  opened->archive_ = OpenZip(file, ZIP_RDONLY);
  if (opened->archive_ != nullptr) return opened;
  return InvalidArgument(
      "it is damaged, has a password, or is of another kind than its extension says");
}

OfficeArchive::~OfficeArchive() { zip_discard(archive_); }

StatusOr<std::string> OfficeArchive::Unpack(const std::string& name) {
  const std::unique_ptr<zip_file_t, int (*)(zip_file_t*)> file(zip_fopen(archive_, name.c_str(), 0),
                                                               zip_fclose);
  std::string bytes, piece(size_t{1} << 16, '\0');
  while (true) {
    const zip_int64_t count =
        file == nullptr ? -1 : zip_fread(file.get(), piece.data(), piece.size());
    if (count < 0) return InvalidArgument("its part {} is damaged, or has a password", name);
    if (count == 0) return bytes;
    tag_count_ += static_cast<size_t>(std::count(piece.begin(), piece.begin() + count, '<'));
    unpacked_bytes_ += static_cast<size_t>(count);
    if (unpacked_bytes_ > kMaxXmlBytes || tag_count_ > kMaxXmlTags) {
      return InvalidArgument("its XML has more than {} or {} tags; divide it",
                             ShownBytes(kMaxXmlBytes), kMaxXmlTags);
    }
    bytes.append(piece, 0, static_cast<size_t>(count));
  }
}

StatusOr<pugi::xml_node> OfficeArchive::Part(const std::string& name) {
  if (parts_.contains(name)) return parts_[name]->document_element();
  if (zip_name_locate(archive_, name.c_str(), 0) < 0) return pugi::xml_node();
  KV_ASSIGN_OR_RETURN(const std::string xml, Unpack(name));
  auto document = std::make_unique<pugi::xml_document>();
  const pugi::xml_parse_result result =
      document->load_buffer(xml.data(), xml.size(), pugi::parse_default | pugi::parse_ws_pcdata);
  if (!result) {
    return InvalidArgument("its part {} is damaged at byte {}, or has a password", name,
                           result.offset);
  }
  ElementCollector collector;
  if (!document->traverse(collector))
    return InvalidArgument("its part {} has more than {} levels, or too long a name", name,
                           kMaxXmlDepth);
  CutLongValues(collector.elements);
  UseUsualPrefixes(collector.elements);
  return (parts_[name] = std::move(document))->document_element();
}

StatusOr<std::string> OfficeArchive::Save() {
  std::map<std::string, std::string> files;
  for (const auto& [name, document] : parts_) {
    std::ostringstream xml;
    document->save(xml, "", pugi::format_raw, pugi::encoding_utf8);
    files[name] = std::move(xml).str();
  }
  for (zip_int64_t index = 0; index < zip_get_num_entries(archive_, 0); ++index) {
    const char* const entry = zip_get_name(archive_, static_cast<zip_uint64_t>(index), 0);
    const std::string name = entry == nullptr ? "" : entry;
    const bool is_needed = name.ends_with(".xml") || name.ends_with(".rels") || name == "mimetype";
    if (!is_needed || files.contains(name)) continue;
    KV_ASSIGN_OR_RETURN(files[name], Unpack(name));
  }
  return Zipped(files);
}

StatusOr<std::map<std::string, std::string>> OfficeArchive::UnpackTexts() {
  constexpr std::string_view kOtherEnds[] = {"/",      ".jpg", ".jpeg", ".png", ".gif",
                                             ".webp",  ".bmp", ".ttf",  ".otf", ".woff",
                                             ".woff2", ".mp3", ".m4a",  ".mp4"};
  std::map<std::string, std::string> files;
  for (zip_int64_t index = 0; index < zip_get_num_entries(archive_, 0); ++index) {
    const char* const name = zip_get_name(archive_, static_cast<zip_uint64_t>(index), 0);
    if (name == nullptr) continue;
    const auto ends_name = [lower = LowerCase(name)](auto end) { return lower.ends_with(end); };
    if (std::ranges::any_of(kOtherEnds, ends_name)) continue;
    KV_ASSIGN_OR_RETURN(files[name], Unpack(name));
  }
  return files;
}

std::vector<pugi::xml_node> ElementsBelow(pugi::xml_node root) {
  ElementCollector collector;
  root.traverse(collector);
  return std::move(collector.elements);
}

void UnwrapElement(pugi::xml_node element) {
  pugi::xml_node parent = element.parent();
  while (const pugi::xml_node child = element.first_child())
    parent.insert_move_before(child, element);
  parent.remove_child(element);
}

}  // namespace kvasir
