#include "library/convert/office_archive.h"

#include <zip.h>

#include <algorithm>
#include <pugixml.hpp>
#include <sstream>
#include <utility>

#include "base/byte_size.h"

namespace kvasir {
namespace {

// pandoc could not read more within its memory.
constexpr size_t kMaxXmlBytes = size_t{64} << 20;
constexpr int kMaxXmlDepth = 256;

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

// Stops at an element that lies too deep.
class ElementCollector : public pugi::xml_tree_walker {
 public:
  bool for_each(pugi::xml_node& node) override {
    if (node.type() == pugi::node_element) elements.push_back(node);
    return depth() < kMaxXmlDepth;
  }

  std::vector<pugi::xml_node> elements;
};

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

}  // namespace

StatusOr<std::unique_ptr<OfficeArchive>> OfficeArchive::Open(std::string_view bytes) {
  std::unique_ptr<OfficeArchive> opened(new OfficeArchive());
  opened->file_ = zip_source_buffer_create(bytes.data(), bytes.size(), /*freep=*/0, nullptr);
  opened->archive_ = zip_open_from_source(opened->file_, 0, nullptr);
  if (opened->archive_ == nullptr)
    return InvalidArgument(
        "it is damaged, has a password, or is of another kind than its extension says");
  zip_source_keep(opened->file_);
  return opened;
}

OfficeArchive::~OfficeArchive() {
  zip_discard(archive_);
  zip_source_free(file_);
}

StatusOr<std::string> OfficeArchive::Unpack(const std::string& name) {
  const std::unique_ptr<zip_file_t, int (*)(zip_file_t*)> file(zip_fopen(archive_, name.c_str(), 0),
                                                               zip_fclose);
  std::string bytes, piece(size_t{1} << 16, '\0');
  while (true) {
    const zip_int64_t count =
        file == nullptr ? -1 : zip_fread(file.get(), piece.data(), piece.size());
    if (count < 0) return InvalidArgument("its part {} is damaged, or has a password", name);
    if (count == 0) return bytes;
    unpacked_bytes_ += static_cast<size_t>(count);
    if (unpacked_bytes_ > kMaxXmlBytes)
      return InvalidArgument("it has more than {} of XML; divide it", ShownBytes(kMaxXmlBytes));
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
    return InvalidArgument("its part {} has more than {} levels", name, kMaxXmlDepth);
  UseUsualPrefixes(collector.elements);
  return (parts_[name] = std::move(document))->document_element();
}

StatusOr<std::string> OfficeArchive::Save() {
  std::vector<std::string> texts;  // libzip reads them when the archive is closed.
  texts.reserve(parts_.size());
  for (const auto& [name, document] : parts_) {
    std::ostringstream xml;
    document->save(xml, "", pugi::format_raw, pugi::encoding_utf8);
    const std::string& text = texts.emplace_back(std::move(xml).str());
    zip_source_t* const source = zip_source_buffer(archive_, text.data(), text.size(), /*freep=*/0);
    const zip_int64_t index = zip_file_add(archive_, name.c_str(), source, ZIP_FL_OVERWRITE);
    if (index < 0) {
      zip_source_free(source);
      return InvalidArgument("it is damaged: {}", zip_strerror(archive_));
    }
    zip_set_file_compression(archive_, static_cast<zip_uint64_t>(index), ZIP_CM_STORE, 0);
  }
  if (zip_close(archive_) != 0) return InvalidArgument("it is damaged: {}", zip_strerror(archive_));
  archive_ = nullptr;
  zip_stat_t status = {};
  zip_source_stat(file_, &status);
  std::string bytes(status.size, '\0');
  if (zip_source_open(file_) != 0 ||
      zip_source_read(file_, bytes.data(), bytes.size()) != std::ssize(bytes))
    return InvalidArgument("it is damaged: {}", zip_error_strerror(zip_source_error(file_)));
  return bytes;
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
