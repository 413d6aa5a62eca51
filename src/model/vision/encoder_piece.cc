#include "model/vision/encoder_piece.h"

#include <algorithm>
#include <utility>

#include "kernels/attention/attention.h"
#include "kernels/attention/head_spread.h"
#include "kernels/rows/row_ops.h"
#include "kernels/simd/isa.h"

namespace kvasir {
namespace {

// Heads are filled up with zeros.
uint32_t StoredHeadDim(const EncoderConfig& config) { return (config.head_dim() + 15) / 16 * 16; }

KvType PatchKvType(EncoderType type) {
  return type == EncoderType::kR8 ? KvType::kR8 : KvType::kF16;
}

// The keys, or the values, of one head in a block.
size_t HeadBlockBytes(const EncoderConfig& config, KvType type) {
  return kChunkTokens / kUnitTokens * KUnitBytes(type, StoredHeadDim(config));
}

// Returns the bytes that the memory of `work` has.
size_t LayOutWork(const EncoderConfig& config, EncoderType type, uint32_t rows, uint32_t workers,
                  EncoderWork& work) {
  const uint32_t patches = rows * config.patches_per_row();
  const uint32_t most = MaxRunItems(workers), run = std::min(most, patches);
  size_t floats = size_t{std::min(most, rows)} * config.patches_per_row() * config.width;
  ScratchLayout layout(work.memory.data(), 64);
  work.x = {layout.Take<float>(size_t{patches} * config.width), patches, config.width};
  work.kv_blocks.resize(config.layers.empty() ? 0 : (patches + kChunkTokens - 1) / kChunkTokens);
  for (std::byte*& block : work.kv_blocks) {
    block =
        layout.Take<std::byte>(2 * config.head_count * HeadBlockBytes(config, PatchKvType(type)));
  }
  work.buffers.LayOut(config, run, floats, layout);
  return layout.used();
}

void TabulateTurns(const EncoderConfig& config, EncoderWork& work) {
  const size_t pairs = config.head_dim() / 4;
  std::vector<double> both(2 * pairs), frequencies(pairs);
  RopeFrequencies(config.rope_base, both);
  for (size_t axis = 0; axis < work.turns.size(); ++axis) {
    const size_t offset = config.rope == EncoderRope::kNeighbours ? axis : 0;
    for (size_t i = 0; i < pairs; ++i) frequencies[i] = both[2 * i + offset];
    const uint32_t places = std::max(work.shape.lines, work.shape.columns) * config.merge;
    work.turns[axis].resize(places * 2 * pairs);
    for (uint32_t place = 0; place < places; ++place) {
      float* const turn = &work.turns[axis][place * 2 * pairs];
      RopeTable(place, frequencies, {turn, pairs}, {turn + pairs, pairs});
    }
  }
}

// One worker's view of a piece. All workers make the same calls, so their members stay equal.
class PieceWorker {
 public:
  PieceWorker(const EncoderWork& work, uint32_t first, WorkerTeam& team)
      : work_(work),
        config_(*work.config),
        kv_type_(PatchKvType(work.weights->type())),
        first_(first),
        team_(team),
        runner_(config_, *work.weights, work.buffers, &team) {}

  void Stem(uint32_t count) {
    const uint32_t side = config_.patch;
    const EncoderRows patches = runner_.Buffer(0, count, 3 * side * side);
    runner_.ForEach(count, [&](uint32_t r) {
      const Place place = PlaceOf(r);
      float* out = patches[r].data();
      for (size_t channel = 0; channel < 3; ++channel) {
        for (size_t y = place.line * side; y < (place.line + 1) * side; ++y) {
          const uint8_t* in = &work_.pixels[(y * work_.shape.width + place.column * side) * 3];
          for (size_t i = 0; i < side; ++i)
            *out++ = work_.pixel_values[channel][in[3 * i + channel]];
        }
      }
    });
    const EncoderRows embedded = RunWithPlaces(config_.stem, patches, 1);
    runner_.ForEach(count,
                    [&](uint32_t r) { std::ranges::copy(embedded[r], X(count)[r].begin()); });
  }

  void Keys(const EncoderLayer& layer, uint32_t count) {
    const EncoderRows normed = runner_.Run(layer.attention_norm, X(count), 0);
    const EncoderRows keys = runner_.Run(layer.key, normed, 1);
    const EncoderRows values = runner_.Run(layer.value, normed, 2);
    const size_t bytes = HeadBlockBytes(config_, kv_type_);
    const uint32_t dim = config_.head_dim();
    const uint32_t stored = StoredHeadDim(config_);
    // The keys of 16 patches share their cache lines, so one worker writes them.
    team_.For((count + kUnitTokens - 1) / kUnitTokens * config_.head_count, 4,
              [&](uint32_t begin, uint32_t end) {
                float key[kMaxEncoderHeadDim], value[kMaxEncoderHeadDim];
                for (uint32_t unit = begin; unit < end; ++unit) {
                  const size_t head = unit % config_.head_count;
                  const uint32_t from = unit / config_.head_count * kUnitTokens;
                  for (uint32_t r = from; r < std::min(count, from + kUnitTokens); ++r) {
                    std::fill(std::copy_n(&keys[r][head * dim], dim, key), key + stored, 0.0f);
                    std::fill(std::copy_n(&values[r][head * dim], dim, value), value + stored,
                              0.0f);
                    Turn({key, dim}, r);
                    Spread({key, stored});
                    Spread({value, stored});
                    WriteKv({key, stored}, {value, stored},
                            work_.kv_blocks[(first_ + r) / kChunkTokens], 2 * head * bytes,
                            (2 * head + 1) * bytes, (first_ + r) % kChunkTokens, kv_type_);
                  }
                }
              });
  }

  void Rest(const EncoderLayer& layer, uint32_t count) {
    const EncoderRows x = X(count);
    const EncoderRows heads = runner_.Run(layer.query, runner_.Run(layer.attention_norm, x, 0), 1);
    const uint32_t tiles = (count + kMaxAttentionRows - 1) / kMaxAttentionRows;
    team_.For(config_.head_count * tiles, 1, [&](uint32_t unit, uint32_t /*end*/) {
      const uint32_t tile = unit % tiles;
      AttendInPlace(heads, unit / tiles, count * tile / tiles, count * (tile + 1) / tiles);
    });
    runner_.FinishLayer(layer, heads, x);
  }

  void Rows(EncoderSteps steps, uint32_t vector, uint32_t count) {
    const uint32_t patches = config_.patches_per_row();
    const EncoderRows x = work_.x.Part(size_t{first_} * patches, count * patches);
    const EncoderRows rows = RunWithPlaces(steps, x, 0);
    const size_t row_floats = work_.rows.size() / work_.shape.rows();
    runner_.ForEach(count, [&](uint32_t r) {
      const size_t breaks = work_.shape.line_breaks ? (first_ + r) / work_.shape.columns : 0;
      std::ranges::copy(rows[r],
                        &work_.rows[(first_ + r + breaks) * row_floats + vector * rows.width]);
    });
  }

 private:
  struct Place {
    size_t line;
    size_t column;
  };

  EncoderRows X(uint32_t count) const { return work_.x.Part(first_, count); }

  // Where patch `r` of the piece lies among the patches.
  Place PlaceOf(uint32_t r) const {
    const uint32_t merge = config_.merge;
    const uint32_t row = (first_ + r) / (merge * merge);
    const uint32_t inside = (first_ + r) % (merge * merge);
    return {row / work_.shape.columns * merge + inside / merge,
            row % work_.shape.columns * merge + inside % merge};
  }

  void Turn(std::span<float> head, uint32_t r) const {
    if (config_.rope == EncoderRope::kNone) return;
    const size_t pairs = head.size() / 4;
    const Place place = PlaceOf(r);
    const bool per_axis = config_.rope == EncoderRope::kHalfPerAxis;
    const size_t places[] = {per_axis ? place.column : place.line,
                             per_axis ? place.line : place.column};
    float cosine[kMaxEncoderHeadDim / 2], sine[kMaxEncoderHeadDim / 2];
    for (size_t axis = 0; axis < 2; ++axis) {
      const float* const turn = &work_.turns[axis][places[axis] * 2 * pairs];
      if (config_.rope == EncoderRope::kHalves) {
        std::copy_n(turn, pairs, cosine + axis * pairs);
        std::copy_n(turn + pairs, pairs, sine + axis * pairs);
      } else {
        Rope(head.subspan(axis * 2 * pairs, 2 * pairs), {turn, pairs}, {turn + pairs, pairs},
             per_axis ? RopePairing::kHalves : RopePairing::kInterleaved);
      }
    }
    if (config_.rope != EncoderRope::kHalves) return;
    Rope(head, {cosine, 2 * pairs}, {sine, 2 * pairs}, RopePairing::kHalves);
  }

  // The rotation of r8, which is its own inverse.
  void Spread(std::span<float> head) const {
    if (kv_type_ == KvType::kR8) SpreadHead(kv_type_, head);
  }

  // Replaces one head's queries by its results. The patches are given to the kernel as the heads of
  // a single token, which all see the same keys.
  void AttendInPlace(const EncoderRows& heads, size_t head, uint32_t begin, uint32_t end) const {
    const uint32_t dim = config_.head_dim();
    const uint32_t stored = StoredHeadDim(config_);
    alignas(64) float rows[kMaxAttentionRows * kMaxEncoderHeadDim];
    alignas(64) float scratch[2 * kMaxAttentionRows * (kMaxEncoderHeadDim + 2)];
    for (uint32_t r = begin; r < end; ++r) {
      float* const query = rows + (r - begin) * stored;
      std::fill(std::copy_n(&heads[r][head * dim], dim, query), query + stored, 0.0f);
      Turn({query, dim}, r);
      Spread({query, stored});
    }
    AttentionRow last;
    last.position = work_.shape.encoded_rows() * config_.patches_per_row() - 1;
    last.blocks = work_.kv_blocks.data();
    float* const in_and_out = rows;
    AttentionTile tile;
    tile.rows = &last;
    tile.q = &in_and_out;
    tile.row_count = 1;
    tile.group = end - begin;
    tile.head_dim = stored;
    tile.scale = config_.attention_scale;
    tile.block_tokens = kChunkTokens;
    tile.k_offset = 2 * head * HeadBlockBytes(config_, kv_type_);
    tile.v_offset = tile.k_offset + HeadBlockBytes(config_, kv_type_);
    tile.k_type = tile.v_type = kv_type_;
    Attend(tile, scratch, &in_and_out);
    for (uint32_t r = begin; r < end; ++r) {
      Spread({rows + (r - begin) * stored, stored});
      std::copy_n(rows + (r - begin) * stored, dim, &heads[r][head * dim]);
    }
  }

  // As StepRunner::Run, but also for the steps that depend on the places of the patches.
  EncoderRows RunWithPlaces(EncoderSteps steps, EncoderRows in, size_t target) {
    for (uint32_t i = steps.begin; i < steps.end; ++i) {
      const EncoderStep& step = config_.steps[i];
      if (step.op >= EncoderOp::kJoin) {
        const uint32_t count = in.count / config_.patches_per_row();
        const EncoderRows out = runner_.Buffer(target, count, step.width, in.values);
        runner_.ForEach(count, [&](uint32_t r) { Merge(step, in, r, out[r]); });
        in = out;
      } else if (step.op >= EncoderOp::kGridPositions) {
        const std::span<const float> table = work_.weights->step(i).weight;
        runner_.ForEach(in.count, [&](uint32_t r) { AddPosition(step, table, PlaceOf(r), in[r]); });
      } else {
        in = runner_.Run({i, i + 1}, in, target);
      }
    }
    return in;
  }

  void Merge(const EncoderStep& step, const EncoderRows& in, uint32_t r,
             std::span<float> out) const {
    const size_t count = config_.patches_per_row();
    if (step.op == EncoderOp::kSum) std::ranges::fill(out, 0.0f);
    for (size_t p = 0; p < count; ++p) {
      const std::span<const float> patch = in[r * count + p];
      if (step.op == EncoderOp::kSum) {
        AddScaled(out, step.number, patch);
      } else if (step.op == EncoderOp::kJoin) {
        std::ranges::copy(patch, &out[p * patch.size()]);
      } else {
        for (size_t c = 0; c < patch.size(); ++c) out[c * count + p] = patch[c];
      }
    }
  }

  void AddPosition(const EncoderStep& step, std::span<const float> table, Place place,
                   std::span<float> row) const {
    const size_t side = step.group;
    const auto entry = [&](size_t index) { return table.subspan(index * row.size(), row.size()); };
    if (step.op == EncoderOp::kAxisPositions) {
      Add(row, entry(place.column));
      return Add(row, entry(side + place.line));
    }
    // The corners of the table lie on those of the patches. Returns the two neighbours with their shares.
    const auto between = [&](size_t index, uint32_t rows) {
      const size_t gaps = std::max(rows * config_.merge, 2u) - 1;
      const size_t low = index * (side - 1) / gaps;
      const float share = static_cast<float>(index * (side - 1) % gaps) / static_cast<float>(gaps);
      return std::array{std::pair{low, 1 - share}, std::pair{std::min(low + 1, side - 1), share}};
    };
    for (const auto& [line, of_line] : between(place.line, work_.shape.lines)) {
      for (const auto& [column, of_column] : between(place.column, work_.shape.columns)) {
        AddScaled(row, of_line * of_column, entry(line * side + column));
      }
    }
  }

  const EncoderWork& work_;
  const EncoderConfig& config_;
  const KvType kv_type_;
  const uint32_t first_;
  WorkerTeam& team_;
  StepRunner runner_;
};

}  // namespace

size_t EncoderWork::BytesFor(const EncoderConfig& config, EncoderType type, uint32_t encoded_rows,
                             uint32_t workers) {
  EncoderWork measured;
  return LayOutWork(config, type, encoded_rows, workers, measured);
}

StatusOr<EncoderWork> EncoderWork::Create(const EncoderConfig& config,
                                          const EncoderWeights& weights, const UnitShape& shape,
                                          std::span<const uint8_t> pixels, std::span<float> rows,
                                          uint32_t workers) {
  EncoderWork work;
  work.config = &config;
  work.weights = &weights;
  work.shape = shape;
  work.pixels = pixels;
  work.rows = rows;
  KV_ASSIGN_OR_RETURN(work.memory, HugeBuffer::Allocate(BytesFor(config, weights.type(),
                                                                 shape.encoded_rows(), workers)));
  LayOutWork(config, weights.type(), shape.encoded_rows(), workers, work);
  for (size_t c = 0; c < work.pixel_values.size(); ++c) {
    for (size_t byte = 0; byte < work.pixel_values[c].size(); ++byte) {
      work.pixel_values[c][byte] =
          (static_cast<float>(byte) / 255 - config.mean[c]) / config.deviation[c];
    }
  }
  if (config.rope != EncoderRope::kNone) TabulateTurns(config, work);
  return work;
}

void ComputePiece(const EncoderWork& work, const EncoderPhase& phase, uint32_t first,
                  uint32_t count, WorkerTeam& team) {
  const StepRows step_rows(count);
  PieceWorker worker(work, first, team);
  switch (phase.kind) {
    case EncoderPhase::Kind::kStem:
      return worker.Stem(count);
    case EncoderPhase::Kind::kKeys:
      return worker.Keys(*phase.layer, count);
    case EncoderPhase::Kind::kRest:
      return worker.Rest(*phase.layer, count);
    case EncoderPhase::Kind::kRows:
      return worker.Rows(phase.layer == nullptr ? work.config->projector : phase.layer->deepstack,
                         phase.vector, count);
  }
}

}  // namespace kvasir
