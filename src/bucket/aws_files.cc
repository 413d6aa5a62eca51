#include "bucket/aws_files.h"

#include <unistd.h>

#include <cstddef>
#include <sstream>
#include <string_view>
#include <vector>

#include "base/strings.h"
#include "io/charset.h"
#include "io/home_path.h"
#include "io/text_file.h"
#include "io/text_lines.h"

namespace kvasir {
namespace {

class AwsFileReader {
 public:
  // Returns what is wrong with the line, or null.
  const char* Add(std::string_view whole_line) {
    const std::string_view line = WithoutBlanks(whole_line);
    if (line.empty() || line.starts_with('#') || line.starts_with(';')) return nullptr;
    if (!CheckUtf8(line).ok()) return "is not UTF-8; save the file as UTF-8";
    const auto indent = static_cast<size_t>(line.data() - whole_line.data());
    if (!name_.empty() && indent > indent_) return Continue(line);
    indent_ = indent;
    if (const size_t end = line.rfind(']');
        line.starts_with('[') && end != std::string_view::npos) {
      const auto [section, is_new] = file_.try_emplace(std::string(line.substr(1, end - 1)));
      section_ = &section->second;
      headers_.push_back(section->first);
      name_.clear();
      return is_new ? nullptr : "repeats a section";
    }
    const size_t sign = line.find_first_of("=:");
    if (sign == 0 || sign == std::string_view::npos) return "is not NAME = VALUE";
    if (section_ == nullptr) return "comes before the first [section]";
    name_ = LowerCase(WithoutBlanks(line.substr(0, sign)));
    const bool is_new = section_->emplace(name_, WithoutBlanks(line.substr(sign + 1))).second;
    return is_new ? nullptr : "repeats a setting";
  }

  AwsFile& file() { return file_; }
  const std::vector<std::string>& headers() const { return headers_; }  // In their order.

 private:
  // An indented line is a nested setting if its parent has no value, and else a part of that value.
  const char* Continue(std::string_view line) {
    std::string& value = (*section_)[name_];
    if (!value.empty()) {
      value += fmt::format("\n{}", line);
      return nullptr;
    }
    const size_t sign = line.find('=');
    if (sign == std::string_view::npos) return "is not NAME = VALUE";
    (*section_)[fmt::format("{}.{}", name_, WithoutBlanks(line.substr(0, sign)))] =
        WithoutBlanks(line.substr(sign + 1));
    return nullptr;
  }

  AwsFile file_;
  std::vector<std::string> headers_;
  AwsSection* section_ = nullptr;
  std::string name_;   // The name of the section's last setting,
  size_t indent_ = 0;  // and its indentation.
};

// Makes `profile  "my name"` into `profile my name`.
std::string PlainHeader(const std::string& header) {
  if (header == "default") return "profile default";
  if (!header.starts_with("profile ") && !header.starts_with("services ")) return header;
  const size_t blank = header.find(' ');
  std::string name(WithoutBlanks(std::string_view(header).substr(blank)));
  std::erase_if(name, [](char c) { return c == '"' || c == '\''; });
  return header.substr(0, blank + 1) + name;
}

}  // namespace

void AddAwsSettings(const AwsSection& from, AwsSection* to) {
  std::erase_if(*to, [&from](const auto& setting) {
    return from.contains(setting.first.substr(0, setting.first.find('.')));
  });
  to->insert(from.begin(), from.end());
}

StatusOr<AwsFile> ReadAwsFile(const std::string& given_path, bool is_config) {
  const std::string path = ExpandHome(given_path).value_or("");
  if (::access(path.c_str(), F_OK) != 0) {
    if (path.find('$') == std::string::npos) return AwsFile();
    return InvalidArgument("the path {} has a variable; give its value instead", path);
  }
  KV_ASSIGN_OR_RETURN(const std::string text, ReadCommentedText(path));
  AwsFileReader reader;
  std::istringstream lines(text);
  size_t number = 1;
  for (std::string line; std::getline(lines, line); ++number) {
    if (const char* const fault = reader.Add(line)) {
      return InvalidArgument("line {} of {} {}", number, path, fault);
    }
  }
  const AwsSection defaults = reader.file()["DEFAULT"];
  AwsFile file;
  for (const std::string& header : reader.headers()) {
    AwsSection& section = file[is_config ? PlainHeader(header) : header] = defaults;
    AddAwsSettings(reader.file()[header], &section);
  }
  return file;
}

}  // namespace kvasir
