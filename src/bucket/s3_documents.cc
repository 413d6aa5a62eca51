#include "bucket/s3_documents.h"

#include <cstring>
#include <ctime>
#include <pugixml.hpp>

namespace kvasir {
namespace {

// The top element, which is empty unless the document is whole and has that name.
pugi::xml_node TopElement(std::string_view xml, const char* name, pugi::xml_document* document) {
  return document->load_buffer(xml.data(), xml.size()) ? document->child(name) : pugi::xml_node();
}

std::string_view ChildText(pugi::xml_node parent, const char* name) {
  return parent.child_value(name);
}

// Google's rules have an action, and conditions that must all hold.
bool ExpiresAsInGoogle(pugi::xml_node rule, std::string_view prefix) {
  const pugi::xml_node conditions = rule.child("Condition");
  bool has_prefixes = false, covers = false;
  for (const pugi::xml_node condition : conditions.children()) {
    const std::string_view name = condition.name(), value = condition.child_value();
    if (name == "MatchesPrefix") {
      has_prefixes = true;
      covers |= prefix.starts_with(value);
    } else if (name != "Age" && (name != "IsLive" || value != "true")) {
      return false;
    }
  }
  return !rule.child("Action").child("Delete").empty() && !conditions.child("Age").empty() &&
         (covers || !has_prefixes);
}

}  // namespace

std::optional<S3Page> ParseListing(std::string_view xml, std::string_view prefix) {
  pugi::xml_document document;
  const pugi::xml_node listing = TopElement(xml, "ListBucketResult", &document);
  if (listing.empty()) return std::nullopt;
  S3Page page;
  for (const pugi::xml_node object : listing.children("Contents")) {
    const std::string_view key = ChildText(object, "Key");
    if (!key.starts_with(prefix)) continue;
    page.objects.push_back({std::string(key.substr(prefix.size())),
                            ParseIsoTime(object.child_value("LastModified")).value_or(kNever)});
  }
  for (const pugi::xml_node folder : listing.children("CommonPrefixes")) {
    const std::string_view name = ChildText(folder, "Prefix");
    if (name.starts_with(prefix)) page.folders.emplace_back(name.substr(prefix.size()));
  }
  if (ChildText(listing, "IsTruncated") != "true") return page;
  page.next = ChildText(listing, "NextContinuationToken");
  if (page.next.empty()) return std::nullopt;
  return page;
}

S3Error ParseS3Error(std::string_view xml) {
  pugi::xml_document document;
  const pugi::xml_node error = TopElement(xml, "Error", &document);
  return {error.child_value("Code"), error.child_value("Message")};
}

bool ExpiresPrefix(std::string_view xml, std::string_view prefix) {
  pugi::xml_document document;
  const pugi::xml_node rules = TopElement(xml, "LifecycleConfiguration", &document);
  for (const pugi::xml_node rule : rules.children("Rule")) {
    const pugi::xml_node filter = rule.child("Filter");
    const bool covers = prefix.starts_with(ChildText(rule, "Prefix")) &&
                        prefix.starts_with(ChildText(filter, "Prefix")) &&
                        prefix.starts_with(ChildText(filter.child("And"), "Prefix")) &&
                        filter.child("Tag").empty() && filter.child("And").child("Tag").empty();
    const bool expires = rule.child("Expiration").child("Days").text().as_int() > 0;
    if (covers && expires && ChildText(rule, "Status") == "Enabled") return true;
    if (ExpiresAsInGoogle(rule, prefix)) return true;
  }
  return false;
}

bool HasVersioning(std::string_view xml) {
  pugi::xml_document document;
  const std::string_view status =
      ChildText(TopElement(xml, "VersioningConfiguration", &document), "Status");
  return status == "Enabled" || status == "Suspended";
}

std::optional<TimeUs> ParseIsoTime(const std::string& text) {
  std::tm time{};
  const char* rest = ::strptime(text.c_str(), "%Y-%m-%dT%H:%M:%S", &time);
  if (rest == nullptr) return std::nullopt;
  rest += std::strspn(rest, ".0123456789");
  if (*rest != '\0' && ::strptime(rest, "%z", &time) == nullptr) return std::nullopt;
  const TimeUs offset_s = time.tm_gmtoff;  // timegm clears it.
  return (::timegm(&time) - offset_s) * 1'000'000;
}

}  // namespace kvasir
