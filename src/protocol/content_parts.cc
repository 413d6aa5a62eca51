#include "protocol/content_parts.h"

#include <absl/strings/escaping.h>

#include <algorithm>
#include <initializer_list>
#include <utility>

#include "image/decode.h"
#include "io/url.h"
#include "protocol/guessed_text.h"
#include "protocol/inline_file.h"
#include "protocol/shared_fields.h"
#include "protocol/steady_prompt.h"
#include "text/chat/image_marks.h"
#include "text/chat/members.h"
#include "text/chat/tool_prompt.h"
#include "text/marker.h"

namespace kvasir {
namespace {

using jinja::Kind;
using jinja::SequenceType;
using jinja::Value;

bool IsAmong(std::string_view word, std::initializer_list<std::string_view> words) {
  return std::ranges::count(words, word) > 0;
}

// The string with the file or the URL of a part, which may be inside an object; nullptr without one.
const Value* FileOfPart(const Value& holder) {
  for (const char* name : {"image_url", "source", "image", "file_data", "data", "base64",
                           "b64_json", "url", "file_url"}) {
    const Value* member = FindMember(holder, name);
    if (member != nullptr && member->is(Kind::kDict)) member = FileOfPart(*member);
    if (member != nullptr && member->is(Kind::kString) && !member->view().empty()) return member;
  }
  return nullptr;
}

// Where the base64 begins in a data URL of the usual form; 0 for any other text.
size_t Base64Offset(std::string_view text) {
  const std::string_view head = text.substr(0, text.find(','));
  return head.starts_with("data:") && head.ends_with(";base64") && head != text ? head.size() + 1
                                                                                : 0;
}

// The text that declares the charset of `file`: its own head, or else a member of `source` beside it.
std::string_view MediaTypeOf(const Value& source, std::string_view file) {
  for (const std::string_view type :
       {file, StringMember(source, "media_type"), StringMember(source, "mime_type")}) {
    if (!DeclaredCharset(type).empty()) return type;
  }
  return {};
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
    AddDefinition(item, &text);
    return text;
  }

 private:
  std::string Unreadable(std::string_view what) { return UnreadableNote(path_, what, &prompt_); }

  std::string UnseenImage(std::string_view why) {
    return UnreadableNote(path_, "An image", &prompt_,
                          prompt_.sees_images ? why : "the model has no vision encoder in use");
  }

  // `file` is a string whose base64 begins at `offset`. It took `sent_bytes` of the body.
  std::string AddImage(const Value& file, size_t offset, size_t sent_bytes, bool must_fit) {
    prompt_.image_bytes += sent_bytes;
    if (!prompt_.sees_images) return UnseenImage("");
    std::string mark = prompt_.images.Add({path_, file, offset, must_fit});
    if (const std::optional<FoundMark> found = FindImageMark(mark))
      prompt_.question.AddImage(found->id);
    return mark;
  }

  std::string Picture(const Value& part) {
    const Value* const file = FileOfPart(part);
    if (file == nullptr) return UnseenImage("it has no data; send it in base64");
    const std::string_view text = file->view();
    const size_t offset = Base64Offset(text);
    const auto has = [&](char c) { return text.find(c, offset) != std::string_view::npos; };
    const Value* const source = FindMember(part, "source");
    const bool is_declared =
        offset > 0 || (file == FindMember(source == nullptr ? part : *source, "data") && !has(':'));
    const Value* const changes = FindMember(part, "transformations");
    const bool must_fit =
        changes != nullptr && StringMember(*changes, "oversized_image") == "error";
    // The usual spellings share the request's text, and are decoded only if the file is new.
    if (!is_declared || std::ranges::any_of(std::string_view("%-_:"), has)) {
      const std::string bytes = BytesOfInlineFile(text).value_or("");
      if (HasImageSignature(bytes))
        return AddImage(UntrustedString(absl::Base64Escape(bytes)), 0, text.size(), must_fit);
    }
    if (is_declared) return AddImage(*file, offset, text.size(), must_fit);
    return SchemeOf(text).empty() ? UnseenImage("it is no PNG, JPEG, WebP or GIF file in base64")
                                  : LinkedPicture(Trim(text), must_fit);
  }

  std::string LinkedPicture(std::string_view url, bool must_fit) {
    if (prompt_.fetched == nullptr) {
      prompt_.unfetched_urls.emplace_back(url);
      return UnseenImage("URLs are fetched only with --allowed-media-domains; send it in base64");
    }
    const auto found = prompt_.fetched->by_url.find(url);
    if (found == prompt_.fetched->by_url.end()) return UnseenImage("the request has too many URLs");
    if (!found->second.ok())
      return UnseenImage(fmt::format("it was not fetched: {}", MessageOf(found->second.status())));
    return AddImage(*found->second, 0, 0, must_fit);
  }

  // The first reference to a deferred tool defines it.
  void AddDefinition(const Value& reference, std::string* text) {
    if (StringMember(reference, "type") != "tool_reference") return;
    const auto found = prompt_.deferred_tools.find(
        StringMember(reference, FindMember(reference, "name") ? "name" : "tool_name"));
    if (found == prompt_.deferred_tools.end()) return;
    const Value tool = std::exchange(found->second, Value::None());
    for (const char* name : {"description", "input_schema", "parameters"}) {
      if (const Value* const member = FindMember(tool, name)) AddField(name, *member, text);
    }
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
    const Value* const file = FileOfPart(source);
    std::optional<std::string> bytes = BytesOfInlineFile(file == nullptr ? "" : file->view());
    if (file == nullptr || !bytes.has_value()) {
      return text + UnreadableNote(path_, "A file", &prompt_, "it has no data in base64");
    }
    // A text may begin with the letters of a signature.
    if (prompt_.sees_images && HasImageSignature(*bytes) && bytes->find('\0') != std::string::npos)
      return text + Picture(source);
    const StatusOr<std::string> decoded =
        prompt_.guesses_charsets ? GuessTextOfFile(*std::move(bytes), file->view())
                                 : TextOfFile(*std::move(bytes), MediaTypeOf(source, file->view()));
    if (decoded.ok()) return text + *decoded;
    return text + UnreadableNote(path_, "A file", &prompt_, MessageOf(decoded.status()));
  }

  void AddField(std::string_view name, const Value& value, std::string* text) {
    constexpr size_t kMaxLabelBytes = 64;  // Each item of an array repeats the label.
    if (value.is(Kind::kNone)) return;
    if (value.is(Kind::kDict) && (name == "input_schema" || name == "parameters")) {
      *text += fmt::format("\n{}: {}", name, ShownJson(WithSortedKeys(value)).value_or("{}"));
    } else if (const std::optional<std::string> media = Media(value)) {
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
      AddDefinition(value, text);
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
  } else if (type == "input_json") {
    const Value* const data = FindMember(part, "data");
    const StatusOr<std::string> json = data ? ShownJson(*data) : InvalidArgument("it has no data");
    if (!json.ok()) return RefusedField(path, path, json.status());
    out->push_back(*json);
  } else if (std::optional<std::string> media = writer.Media(part)) {
    out->push_back(*std::move(media));
  } else if (type.ends_with("_tool_use") || type.ends_with("_tool_result") ||
             IsAmong(type, {"tool_reference", "tool_addition", "tool_removal", "search_result",
                            "browser_state", "container_upload", "compaction", "fallback",
                            "mcp_tool_listing"})) {
    if (type == "container_upload")
      prompt->question.AddUnreadable(path, "A file", "it has only an id");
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

jinja::ValueList PartsWithMembers(const Value& message) {
  jinja::ValueList parts;
  bool has_further = false;
  for (const Value& part : ArrayMember(message, "content")) {
    if (!IsAmong(StringMember(part, "type"), {"text", "input_text"})) return {};
    // Clients move these marks from request to request, which must not change a message.
    const Value plain =
        WithoutMember(WithoutMember(part, "cache_control"), "prompt_cache_breakpoint");
    has_further |= plain.dict().entries.size() > 2;
    parts.push_back(plain.With("type", UntrustedString("text")));
  }
  return has_further ? parts : jinja::ValueList();
}

std::string UnreadableNote(const std::string& path, std::string_view what, ChatPromptInput* prompt,
                           std::string_view why) {
  prompt->question.AddUnreadable(path, what, why);
  prompt->adjustments.Omit(Adjustments::kUnreadablePart, path,
                           fmt::format("{} was left out, because {}", what, why));
  return fmt::format("[{} was here. You cannot see it, because you read only text.]", what);
}

std::string DescribeItem(const std::string& path, const Value& item, ChatPromptInput* prompt) {
  return PartWriter(path, prompt).Describe(item);
}

}  // namespace kvasir
