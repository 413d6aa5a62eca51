// Included after matmul.inl by instruction sets that compute one tile at a time and keep its sums in
// memory.

// acc [rows][16 for each panel] += the 32-blocks of a chunk, in order.
using TileFn = void (*)(const unsigned char* chunk, const unsigned char* records, uint32_t rows,
                        uint32_t block_count, const Ahead& ahead, float* acc);

// Tells the cache that lines of `rows` rows will be written: they come from the last-level cache
// when there are many, and stores wait for them in order.
void PrefetchStores(const TileSums& sums, uint32_t panel, uint32_t rows) {
  const float* out = sums.out + 16 * panel;
  for (uint32_t r = 0; r < rows; ++r, out += sums.out_stride) __builtin_prefetch(out, 1);
}

// A TilesFn.
template <TileFn kTile, uint32_t kPanels = 1>
void TilesExpanded(const unsigned char* chunk, const TileRun& run, Ahead ahead, TileSums sums) {
  const unsigned char* activations = run.activations;
  for (uint32_t tile = 0; tile < run.tile_count; ++tile) {
    if (sums.is_first) __builtin_memset(sums.acc, 0, run.rows * kPanels * 16 * sizeof(float));
    for (uint32_t p = 0; sums.is_last && p < kPanels; ++p) PrefetchStores(sums, p, run.rows);
    ahead.activations = activations + run.tile_bytes;
    kTile(chunk, activations, run.rows, run.block_count, ahead, sums.acc);
    if (sums.is_last) {
      StoreRows(sums.acc, kPanels * 16, run.rows, sums.lanes, sums.add, sums.out, sums.out_stride);
    }
    ahead.bytes += ahead.bytes_per_tile;
    activations += run.tile_bytes;
    sums.acc += run.acc_step;
    sums.out += run.rows * sums.out_stride;
  }
}
