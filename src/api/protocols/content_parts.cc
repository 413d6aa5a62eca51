#include "api/protocols/content_parts.h"

#include <absl/strings/escaping.h>

#include <algorithm>
#include <initializer_list>

#include "api/protocols/shared_fields.h"
#include "text/chat/members.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

constexpr std::string_view kImageUrls[] = {"data:image/png", "data:image/jpeg", "data:image/webp",
                                           "data:image/gif"};

bool IsAmong(std::string_view word, std::initializer_list<std::string_view> words) {
  return std::ranges::count(words, word) > 0;
}

// The text in base64 data, which may have the form of a data URL.
std::optional<std::string> DecodedText(std::string_view data) {
  if (data.starts_with("data:")) data.remove_prefix(data.find(',') + 1);
  std::string text;
  if (data.empty() || !absl::Base64Unescape({data.data(), data.size()}, &text)) return std::nullopt;
  const bool binary = text.starts_with("%PDF") || text.find('\0') != std::string::npos ||
                      FindInvalidUtf8(text).has_value();
  return binary ? std::nullopt : std::optional(std::move(text));
}

class PartWriter {
 public:
  PartWriter(const std::string& path, ChatPromptInput* prompt) : path_(path), prompt_(*prompt) {}

  // The text of an image, a recording or a document; nullopt for other parts.
  std::optional<std::string> Media(const Value& part) {
    const std::string_view type = StringMember(part, "type");
    if (IsAmong(type, {"image", "image_url", "input_image", "computer_screenshot"})) {
      return Picture(part);
    }
    if (IsAmong(type, {"audio", "audio_url", "input_audio"})) return Unreadable("A recording");
    if (IsAmong(type, {"video", "video_url", "input_video", "input_video_reference"}))
      return Unreadable("A video");
    if (IsAmong(type, {"document", "file", "input_file"})) return Document(part);
    return std::nullopt;
  }

  std::string Describe(const Value& item) {
    const std::string_view type = StringMember(item, "type");
    std::string text = fmt::format("[{}]", type);
    for (const auto& [name, value] : item.dict().entries) {
      if (type == "image_generation_call" && name.view() == "result") {
        text += '\n' + Unreadable("An image");
      } else if ((name.view() == "input" || name.view() == "arguments") && value.is(Kind::kDict)) {
        // The model's own arguments, in which no name has a meaning for the protocol.
        for (const auto& [key, argument] : value.dict().entries) {
          text += fmt::format("\n{}: {}", key.view(), jinja::ToText(argument).view());
        }
      } else if (name.view() != "type" && !Hides(name.view(), value)) {
        AddField(name.view(), value, &text);
      }
    }
    return text;
  }

 private:
  std::string Unreadable(std::string_view what) {
    return UnreadableNote(what, &prompt_.adjustments);
  }

  // `holder` is a part, or the object inside it that has the file: as a data URL or as plain "data".
  std::string Picture(const Value& holder) {
    constexpr std::string_view kBase64 = ";base64";
    for (const std::string_view name : {"image_url", "source", "url", "file_data", "data"}) {
      const Value* const member = FindMember(holder, name);
      if (member != nullptr && member->is(Kind::kDict)) return Picture(*member);
      if (member == nullptr || !member->is(Kind::kString)) continue;
      const std::string_view text = member->view();
      const std::string_view head = text.substr(0, text.find(','));
      const bool is_url = head.starts_with("data:") && head.ends_with(kBase64) && head != text;
      if (!is_url && (name != "data" || head.find(':') != std::string_view::npos)) continue;
      prompt_.image_bytes += text.size();
      if (!prompt_.sees_images) break;
      return prompt_.images.Add({path_, *member, is_url ? head.size() + 1 : 0});
    }
    return Unreadable("An image");
  }

  // Whether this member of one of the protocol's objects is not meant for the model.
  bool Hides(std::string_view name, const Value& value) {
    if (name.starts_with("encrypted_")) {
      if (IsTruthy(value)) prompt_.adjustments.made.set(Adjustments::kUnreadablePart);
      return true;
    }
    return IsAmong(name, {"id", "call_id", "tool_use_id", "signature", "fingerprint", "caller",
                          "cache_control", "authorization", "headers", "domain_secrets"});
  }

  std::string Document(const Value& part) {
    const Value* const inner = FindMember(part, FindMember(part, "file") ? "file" : "source");
    const Value& source = inner == nullptr ? part : *inner;
    std::string text;
    for (const std::string_view head :
         {StringMember(part, "title"), StringMember(source, "filename"),
          StringMember(part, "context")}) {
      if (!head.empty()) text.append(head).append("\n");
    }
    if (StringMember(source, "type") == "text") return text.append(StringMember(source, "data"));
    if (const Value* const content = FindMember(source, "content")) {
      std::string lines;
      AddField("", *content, &lines);
      return text.append(lines, std::min<size_t>(1, lines.size()));
    }
    const std::string_view file = StringMember(source, "file_data");
    const bool is_photo =
        std::ranges::any_of(kImageUrls, [&](auto s) { return file.starts_with(s); });
    if (is_photo && prompt_.sees_images) return text + Picture(source);
    const std::optional<std::string> decoded =
        DecodedText(StringMember(source, FindMember(source, "data") ? "data" : "file_data"));
    return text + (decoded.has_value() ? *decoded : Unreadable("A file"));
  }

  void AddField(std::string_view name, const Value& value, std::string* text) {
    constexpr size_t kMaxLabelBytes = 64;  // Each item of an array repeats the label.
    if (value.is(Kind::kNone)) return;
    if (const std::optional<std::string> media = Media(value)) {
      *text += '\n' + *media;
    } else if (value.is(Kind::kString) && name.ends_with("url") &&
               value.view().starts_with("data:")) {
      *text += '\n' + Unreadable(value.view().starts_with("data:image") ? "An image" : "A file");
    } else if (StringMember(value, "type") == "text" && FindMember(value, "text") != nullptr) {
      text->append("\n").append(StringMember(value, "text"));
    } else if (value.is(Kind::kDict)) {
      // An object without a type has names that a user chose, such as the properties of a schema.
      const bool of_protocol = !StringMember(value, "type").empty();
      for (const auto& [key, member] : value.dict().entries) {
        if (!of_protocol || !Hides(key.view(), member)) AddField(key.view(), member, text);
      }
    } else if (value.is(Kind::kSequence)) {
      for (const Value& item : value.items()) {
        AddField(name.size() > kMaxLabelBytes ? "" : name, item, text);
      }
    } else {
      *text += fmt::format("\n{}{}{}", name, name.empty() ? "" : ": ", jinja::ToText(value).view());
    }
  }

  const std::string& path_;
  ChatPromptInput& prompt_;
};

}  // namespace

std::optional<ApiError> ReadPart(const std::string& path, const Value& part,
                                 ChatPromptInput* prompt, std::vector<std::string>* out) {
  const std::string_view type = StringMember(part, "type");
  if (type.empty()) {
    return BadField(path, R"({} must be an object such as {{"type": "text", "text": ...}})", path);
  }
  PartWriter writer(path, prompt);
  if (IsAmong(type, {"text", "input_text", "output_text", "refusal"})) {
    const char* const member = type == "refusal" ? "refusal" : "text";
    const Value* const text = FindMember(part, member);
    if (text == nullptr || !text->is(Kind::kString)) {
      return WrongMember(fmt::format("{}.{}", path, member), text, "a string");
    }
    out->emplace_back(text->view());
  } else if (std::optional<std::string> media = writer.Media(part)) {
    out->push_back(*std::move(media));
  } else if (type.ends_with("_tool_use") || type.ends_with("_tool_result") ||
             IsAmong(type, {"tool_reference", "tool_addition", "tool_removal", "search_result",
                            "browser_state", "container_upload", "compaction", "fallback",
                            "mcp_tool_listing"})) {
    out->push_back(writer.Describe(part));
  } else {
    return BadField(path + ".type",
                    "{}.type is '{}', which is no known type of content; use 'text'", path, type);
  }
  return std::nullopt;
}

std::optional<ApiError> ReadContent(const std::string& path, const Value* content,
                                    ChatPromptInput* prompt, std::vector<std::string>* out) {
  if (content == nullptr || content->is(Kind::kString)) {
    out->emplace_back(content == nullptr ? std::string_view() : content->view());
    return std::nullopt;
  }
  if (!content->is_sequence(SequenceType::kList)) {
    return BadField(path, "{} must be a string or an array of parts", path);
  }
  for (size_t i = 0; i < content->items().size(); ++i) {
    const std::string at = fmt::format("{}[{}]", path, i);
    if (auto error = ReadPart(at, content->items()[i], prompt, out)) return error;
  }
  return std::nullopt;
}

std::string UnreadableNote(std::string_view what, Adjustments* adjustments) {
  adjustments->made.set(Adjustments::kUnreadablePart);
  return fmt::format("[{} was here. You cannot see it, because you read only text.]", what);
}

std::string DescribeItem(const std::string& path, const Value& item, ChatPromptInput* prompt) {
  return PartWriter(path, prompt).Describe(item);
}

}  // namespace kvasir
