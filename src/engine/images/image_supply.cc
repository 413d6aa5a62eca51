#include "engine/images/image_supply.h"

#include <algorithm>
#include <chrono>
#include <utility>

#include "base/check.h"
#include "engine/scheduler/scheduler.h"
#include "engine/stores/store_prices.h"

namespace kvasir {
namespace {

// The encoder's rate is that of about so much of its recent time. The assumed rate counts as one
// short piece.
constexpr double kEncoderRateUs = 300'000, kAssumedPieceUs = 20'000;
// A store that hangs must not double the time of a large image.
constexpr double kMaxRowLoadUs = 10'000'000;
// Pixels that need no decoding come this soon, and then cost no turn of their own.
constexpr std::chrono::microseconds kPixelsAtHand{300};

uint64_t RowCacheBytes(const KvCache& kv) {
  return std::clamp(kv.usage().total / 8, uint64_t{32} << 20, uint64_t{1} << 30);
}

}  // namespace

ImageSupply::ImageSupply(ImageEncoder& encoder, const ModelRunner& runner, StoredValues& values,
                         const KvCache& kv, const SchedulerOptions& options, const Clock& clock)
    : encoder_(encoder),
      runner_(runner),
      values_(values),
      kv_(kv),
      options_(options),
      clock_(clock),
      cache_(SIZE_MAX, RowCacheBytes(kv)),
      recent_macs_(StepCost::Options().initial_macs_per_us * kAssumedPieceUs),
      recent_us_(kAssumedPieceUs) {}

Status ImageSupply::Check(const GenerateRequest& request) const {
  size_t end = 0;
  for (const PromptImage& image : request.prompt.images) {
    if (image.offset < std::exchange(end, image.end()) || end > request.prompt.tokens.size()) {
      return InvalidArgument("the image at token {} overlaps another one or the prompt's end",
                             image.offset);
    }
    if (!runner_.config().images.whole_images()) continue;
    if (request.needs_every_row()) {
      return InvalidArgument(
          "this model computes an image in one step, which has no room for the log-probabilities "
          "of the prompt; leave out prompt_logprobs or the images");
    }
    const uint32_t rows = image.shape.rows();
    bool fits = rows + options_.max_batch - 1 <= runner_.limits().max_rows;
    for (uint32_t group = 0; group < kv_.layout().group_count(); ++group) {
      const bool has_window = kv_.layout().groups[group].window != 0;
      fits &= !has_window || kv_.layout().HeldBlocks(group, end, rows) <= kv_.block_count(group);
    }
    if (!fits) {
      return InvalidArgument(
          "the image at token {} has {} tokens, more than one step and its KV memory hold; give a "
          "larger --kv-memory or a smaller --image-max-tokens",
          image.offset, rows);
    }
  }
  return OkStatus();
}

ImageCounters ImageSupply::counters() const {
  ImageCounters counters = counters_;
  counters.cached_bytes = cache_.bytes();
  return counters;
}

size_t ImageSupply::RowBytes(const UnitShape& shape) const {
  return sizeof(float) * shape.rows() * encoder_.row_floats();
}

double ImageSupply::EncoderUs(const UnitShape& shape) const {
  return static_cast<double>(encoder_.Macs(shape)) * recent_us_ / recent_macs_;
}

// Holding.

bool ImageSupply::Supply(Scheduler& scheduler) {
  bool changed = std::exchange(answered_, false);
  for (Choice* choice : scheduler.running()) changed |= Supply(*choice, scheduler);
  std::erase_if(held_, [](const auto& each) { return each.expired(); });
  const bool given_up = encoded_.expired() && (fetched_.valid() || job_ != nullptr);
  if (!given_up || !TakePixels()) return changed;
  EndJob();
  return true;
}

bool ImageSupply::Supply(Choice& choice, Scheduler& scheduler) {
  ActiveRequest& request = *choice.request;
  ChoiceImages& images = choice.images;
  const uint32_t computed = kv_.computed(choice.kv);
  // A step that is planned already may bring the choice that far, and the next one as far again.
  const uint32_t reach = computed + 2 * options_.max_batch_tokens;
  bool changed = false;
  images.encoder_us = 0;
  for (size_t i = 0; i < images.batch.size(); ++i) {
    BatchImage& image = images.batch[i];
    std::shared_ptr<UnitRows>& unit = images.held[i];
    if (image.end() <= computed) {
      image.values = {};
      unit = nullptr;
    } else if (unit == nullptr && image.begin < reach) {
      unit = Hold(request.want, request.want.prompt.images[i]);
      changed = true;
    }
    if (unit == nullptr || !image.values.empty()) continue;
    if (unit->state == UnitRows::State::kMissing) images.encoder_us += EncoderUs(unit->image.shape);
    if (unit->state == UnitRows::State::kNoMemory) {
      scheduler.Fail(request.want.id, RequestEnd::kNoMemory);
      changed = true;
    }
    if (unit->state != UnitRows::State::kReady) continue;
    image.values = {reinterpret_cast<const float*>(unit->rows->data()),
                    unit->rows->size() / sizeof(float)};
    request.summary.image_tokens += std::exchange(unit->untold, {});
    changed = true;
  }
  return changed;
}

std::shared_ptr<UnitRows> ImageSupply::Hold(const GenerateRequest& request,
                                            const PromptImage& image) {
  using enum ValueUsers;
  const bool is_row = request.prompt.places.one_off && request.output != Output::kCache;
  const ValueUsers sharers = is_row ? kRows : kOthers;
  for (const std::weak_ptr<UnitRows>& each : held_) {
    std::shared_ptr<UnitRows> unit = each.lock();
    if (unit != nullptr && unit->image.name == image.name && unit->root == request.own_root() &&
        unit->generation == request.generation && unit->state != UnitRows::State::kNoMemory) {
      unit->users = std::max(unit->users, sharers);
      return unit;
    }
  }
  auto unit = std::make_shared<UnitRows>(UnitRows{
      request.own_root(), request.generation, request.no_store, image, is_row ? kOneRow : kOthers});
  held_.push_back(unit);
  const ValueKey key{.root = request.own_root(), .name = image.name, .users = sharers};
  if (const Cached* found = cache_.Find({key.root, key.name})) {
    const Cached cached = *found;
    unit->users = std::max(cached.users, sharers);
    Keep(*unit, cached.rows);
    if (cached.users < sharers && request.may_save() && values_.has_stores()) {
      values_.Put(key, cached.rows, {}, clock_.Now());
    } else {
      values_.Touch(key, cached.rows->size());
    }
  } else if (!request.may_save() || !values_.has_stores()) {
    unit->state = UnitRows::State::kMissing;
  } else {
    // Until the encoder has run, its time is a guess, which must not rule out the local disk.
    const bool has_grace = counters_.encoded_tokens == 0 && !values_.has_remote_store();
    const TimeUs patience_us =
        has_grace ? StorePrices::kGraceUs
                  : static_cast<TimeUs>(std::min(EncoderUs(image.shape), kMaxRowLoadUs));
    const auto take = [this, asked = std::weak_ptr(unit)](const StoredValue& loaded) {
      if (const std::shared_ptr<UnitRows> wanted = asked.lock()) TakeLoaded(*wanted, loaded);
    };
    values_.Get(key, patience_us + options_.store_wait_us, take, clock_.Now());
  }
  return unit;
}

void ImageSupply::TakeLoaded(UnitRows& unit, const StoredValue& rows) {
  answered_ = true;
  if (rows == nullptr || rows->size() != RowBytes(unit.image.shape)) {
    unit.state = UnitRows::State::kMissing;
    return;
  }
  Keep(unit, rows);
  unit.untold.loaded = unit.image.shape.encoded_rows();
  counters_.loaded_tokens += unit.untold.loaded;
}

void ImageSupply::Keep(UnitRows& unit, const StoredValue& rows) {
  unit.state = UnitRows::State::kReady;
  unit.rows = rows;
  unit.image.pixels = nullptr;
  if (unit.may_save())
    cache_.Put({unit.root, unit.image.name}, Cached{rows, unit.users}, rows->size());
}

// Encoding.

bool ImageSupply::Encode(const std::shared_ptr<UnitRows>& wanted, double budget_us) {
  KV_CHECK(wanted->state == UnitRows::State::kMissing);
  if (encoded_.expired()) {
    if (!TakePixels()) return false;  // Those of a unit that was given up.
    EndJob();
    encoded_ = wanted;
    // If the system refuses a thread, this one fetches them.
    fetched_ = std::async(std::launch::async | std::launch::deferred,
                          [fetch = wanted->image.pixels, bytes = RowBytes(wanted->image.shape)] {
                            return Buffers{fetch(), std::make_shared<std::string>(bytes, '\0')};
                          });
    fetched_.wait_for(kPixelsAtHand);
  }
  if (!TakePixels()) return false;
  const std::shared_ptr<UnitRows> unit = encoded_.lock();
  const UnitShape& shape = unit->image.shape;
  const TimeUs start = clock_.Now();
  if (job_ == nullptr && buffers_.pixels != nullptr) {
    const std::span rows(reinterpret_cast<float*>(buffers_.rows->data()),
                         buffers_.rows->size() / sizeof(float));
    auto started = encoder_.Start(shape, buffers_.pixels->rgb, rows);
    if (started.ok()) job_ = *std::move(started);
  }
  if (job_ == nullptr) {
    unit->state = UnitRows::State::kNoMemory;
    EndJob();
    return true;
  }
  const uint64_t all_macs = encoder_.Macs(shape);
  const uint64_t macs = static_cast<uint64_t>(std::min(static_cast<double>(all_macs - done_macs_),
                                                       budget_us * recent_macs_ / recent_us_ + 1));
  job_->AdvanceTo(done_macs_ += macs);
  const TimeUs elapsed_us = clock_.Now() - start;
  counters_.encoder_us += elapsed_us;
  const double kept = kEncoderRateUs / (kEncoderRateUs + static_cast<double>(elapsed_us));
  recent_macs_ = kept * recent_macs_ + static_cast<double>(macs);
  recent_us_ = kept * recent_us_ + static_cast<double>(elapsed_us);
  if (done_macs_ < all_macs) return true;
  Keep(*unit, buffers_.rows);
  unit->untold.encoded = shape.encoded_rows();
  counters_.encoded_tokens += shape.encoded_rows();
  if (unit->may_save() && values_.has_stores()) {
    values_.Put({.root = unit->root, .name = unit->image.name, .users = unit->users}, unit->rows,
                {}, clock_.Now());
  }
  EndJob();
  return true;
}

// False while the pixels are still being fetched.
bool ImageSupply::TakePixels() {
  if (!fetched_.valid()) return true;
  if (fetched_.wait_for(std::chrono::seconds(0)) == std::future_status::timeout) return false;
  buffers_ = fetched_.get();
  return true;
}

void ImageSupply::EndJob() {
  job_ = nullptr;
  buffers_ = {};
  encoded_.reset();
  done_macs_ = 0;
}

}  // namespace kvasir
