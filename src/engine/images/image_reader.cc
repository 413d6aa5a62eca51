#include "engine/images/image_reader.h"

#include <algorithm>
#include <memory>
#include <optional>
#include <set>
#include <span>

#include "base/check.h"
#include "base/mutex.h"
#include "image/decode.h"
#include "text/chat/image_marks.h"

namespace kvasir {
namespace {

size_t BytesOfUnits(const ImageLayout& layout) {
  size_t bytes = 0;
  for (const UnitShape& unit : layout.units) {
    bytes += size_t{unit.width} * unit.height * Image::kChannels;
  }
  return bytes;
}

// Rounding a side to whole rows does not count.
bool IsScaledDown(const ImageSettings& settings, ImageSize size) {
  const ImageSize scaled = ScaledSize(settings, size);
  const int lost = std::max(size.width - scaled.width, size.height - scaled.height);
  return lost > static_cast<int>(settings.row_pixels / 2);
}

}  // namespace

// The units of the file that was decoded last. Thread: any.
class ImageReader::Pixels {
 public:
  using Units = std::shared_ptr<const std::vector<Image>>;

  explicit Pixels(ImageSettings settings) : settings_(std::move(settings)) {}

  // REQUIRES: the file is base64.
  StatusOr<Units> Of(const ImageFile& file) KV_EXCLUDES(mutex_) {
    const MutexLock lock(mutex_);
    if (units_ != nullptr && text_.object() == file.text.object()) return units_;
    units_ = nullptr;
    KV_ASSIGN_OR_RETURN(const Image picture, DecodeImage(file.Bytes().value_or("")));
    text_ = file.text;
    return units_ = std::make_shared<const std::vector<Image>>(CutIntoUnits(settings_, picture));
  }

 private:
  const ImageSettings settings_;
  Mutex mutex_;
  jinja::Value text_ KV_GUARDED_BY(mutex_);
  Units units_ KV_GUARDED_BY(mutex_);
};

bool ShowsImages(const ChatTemplate& chat_template, const ImageSettings* settings) {
  if (settings == nullptr) return false;
  // A Go template gets the marker as a part of the content.
  return chat_template.go_template() != nullptr ||
         chat_template.shown_by_template().WritesForImage(settings->marker);
}

Status ImageReader::Refuse(const ImageFile& file, std::string_view problem) {
  failed_path_ = file.path;
  return InvalidArgument("{}: the image {}", file.path, problem);
}

Status ImageReader::RefuseDamaged(std::string_view id, std::string_view problem) {
  damage_.emplace(id, problem);
  return Refuse(*files_.Find(id), problem);
}

StatusOr<std::string> ImageReader::FindDamage(std::string_view id, bool decodes) {
  const StatusOr<Picture*> picture = Open(id);
  Status status = picture.status();
  if (status.ok() && decodes && (*picture)->known.unit_names.empty()) {
    Pixels pixels(settings_);
    status = Decode(id, *picture, &pixels);
  }
  if (const auto found = damage_.find(id); found != damage_.end()) return found->second;
  KV_RETURN_IF_ERROR(status);
  return std::string();
}

StatusOr<ImageReader::Picture*> ImageReader::Open(std::string_view id) {
  if (const auto found = damage_.find(id); found != damage_.end())
    return RefuseDamaged(id, found->second);
  if (const auto found = pictures_.find(id); found != pictures_.end()) return &found->second;
  Picture picture;
  picture.file = files_.Find(id);
  if (picture.file == nullptr) return InvalidArgument("it writes bytes that are not UTF-8");
  const ImageFile& file = *picture.file;
  if (auto known = options_.known ? options_.known->Find(options_.root, id) : std::nullopt) {
    picture.known = *std::move(known);
  } else {
    const std::optional<std::string> bytes = file.Bytes();
    if (!bytes.has_value()) return RefuseDamaged(id, "is not valid base64");
    const StatusOr<ImageHeader> header = ReadImageHeader(*bytes);
    if (!header.ok()) return RefuseDamaged(id, MessageOf(header.status()));
    picture.known.size = header->size;
    picture.decoding_bytes = bytes->size() + header->decoding_bytes;
  }
  const ImageSize size = picture.known.size;
  if (file.must_fit && IsScaledDown(settings_, size)) {
    const ImageSize scaled = ScaledSize(settings_, size);
    return Refuse(file, fmt::format("has {} x {} pixels, but this model sees at most {} x {}; "
                                    "scale it down, or leave out 'oversized_image'",
                                    size.width, size.height, scaled.width, scaled.height));
  }
  picture.layout = LayOutImage(settings_, size);
  return &pictures_.emplace(id, std::move(picture)).first->second;
}

StatusOr<std::vector<ImageReader::PlacedUnit>> ImageReader::Expand(TracedText* text) {
  std::vector<PlacedUnit> units;
  TracedText expanded;
  size_t copied = 0;
  size_t count = 0;
  std::set<const Picture*> distinct;
  int64_t pixel_count = 0;
  while (const std::optional<FoundMark> mark = FindImageMark(text->view(), copied)) {
    KV_ASSIGN_OR_RETURN(const Picture* const picture, Open(mark->id));
    if (distinct.insert(picture).second) {
      const auto resized_count =
          static_cast<int64_t>(BytesOfUnits(picture->layout) / Image::kChannels);
      pixel_count += std::max(picture->known.size.pixel_count(), resized_count);
    }
    if (pixel_count > kMaxChatPixels) {
      return Refuse(
          *picture->file,
          fmt::format(
              "exceeds the limit of {} million pixels in a request; send fewer or smaller ones",
              kMaxChatPixels / 1'000'000));
    }
    if (++count > kMaxChatImages) {
      return Refuse(*picture->file, fmt::format("exceeds the limit of {} in a request; leave out "
                                                "the oldest ones",
                                                kMaxChatImages));
    }
    expanded.AppendSlice(*text, copied, mark->begin);
    const ImageLayout& layout = picture->layout;
    for (size_t i = 0; i < layout.units.size(); ++i) {
      expanded.Append(layout.texts[i], /*trusted=*/true);
      units.push_back({expanded.size(), std::string(mark->id), i, layout.units[i]});
      for (uint32_t row = 0; row < layout.units[i].rows(); ++row) {
        expanded.Append(settings_.placeholder, /*trusted=*/true);
      }
    }
    expanded.Append(layout.texts.back(), /*trusted=*/true);
    copied = mark->end;
  }
  expanded.AppendSlice(*text, copied, text->size());
  *text = std::move(expanded);
  return units;
}

Status ImageReader::Decode(std::string_view id, Picture* picture, Pixels* pixels) {
  // Resizing changes the width of all lines first. Tiles are cut from a picture that was resized twice.
  const ImageSize size = picture->known.size;
  const bool is_tiled = settings_.sizing == ImageSizing::kTiles;
  const size_t width =
      is_tiled ? size_t{settings_.max_side} * size.width / std::max(size.width, size.height)
               : picture->layout.units.front().width;
  const size_t resizing_bytes =
      width * size.height * Image::kChannels + (is_tiled ? 3 : 1) * BytesOfUnits(picture->layout);
  if (options_.hold) {
    const Status held = options_.hold(picture->decoding_bytes + resizing_bytes);
    if (!held.ok()) {
      return Refuse(*picture->file, fmt::format("of {} x {} pixels cannot be decoded. {}",
                                                size.width, size.height, MessageOf(held)));
    }
  }
  const StatusOr<Pixels::Units> units = pixels->Of(*picture->file);
  has_damaged_pixels_ |= !units.ok();
  if (!units.ok()) return RefuseDamaged(id, MessageOf(units.status()));
  for (size_t i = 0; i < (*units)->size(); ++i) {
    picture->known.unit_names.push_back(NameOfUnit(std::as_bytes(std::span(settings_.digest)),
                                                   picture->layout.units[i], (**units)[i].rgb));
  }
  if (options_.known != nullptr) options_.known->Add(options_.root, id, picture->known);
  return OkStatus();
}

Status ImageReader::Name(const std::vector<PlacedUnit>& units, const StopCheck& stop,
                         std::vector<PromptImage>* images) {
  KV_CHECK_EQ(units.size(), images->size());
  const auto pixels = std::make_shared<Pixels>(settings_);
  // Backwards, so that the pixels which stay are those that the encoder will ask for first.
  for (size_t i = units.size(); i-- > 0;) {
    Picture& picture = pictures_.at(units[i].id);
    if (picture.known.unit_names.empty()) {
      if (stop && stop()) return MakeStatus(StatusCode::kCancelled, "decoding was stopped");
      KV_RETURN_IF_ERROR(Decode(units[i].id, &picture, pixels.get()));
    }
    kept_bytes_ = std::max(kept_bytes_, BytesOfUnits(picture.layout));
    (*images)[i].name = picture.known.unit_names[units[i].index];
    (*images)[i].pixels = [pixels, file = *picture.file,
                           index = units[i].index]() -> std::shared_ptr<const Image> {
      // The file has been decoded before, so only a lack of memory in a library fails here.
      const StatusOr<Pixels::Units> all = pixels->Of(file);
      if (!all.ok()) return nullptr;
      return {*all, &(**all)[index]};
    };
  }
  return OkStatus();
}

}  // namespace kvasir
