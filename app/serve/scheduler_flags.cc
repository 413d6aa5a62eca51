#include "serve/scheduler_flags.h"

namespace kvasir {
namespace {

std::string PrefillChunkProblem(const std::string& text) {
  if (text == "auto") return {};
  const bool digits = !text.empty() && text.size() <= 6 &&
                      text.find_first_not_of("0123456789") == std::string::npos;
  return digits && std::stoul(text) > 0 ? std::string() : "must be auto or a number, is " + text;
}

}  // namespace

void SchedulerFlags::Register(Options& options) {
  const auto add = [&options](const char* name, uint32_t* value, double low, double high,
                              const char* description) {
    options.Add(name, value, description)
        .Type("N")
        .Range(low, high)
        .ShowDefault()
        .Group("Continuous batching");
  };
  add("--max-batch", &max_batch, 1, 1024, "Maximum sequences in a batch");
  add("--max-batch-tokens", &max_batch_tokens, 1, 65536, "Maximum tokens in one step");
  add("--batch-wait-ms", &batch_wait_ms, 0, 10'000,
      "When idle, wait this long for more requests before a step");
  options
      .Add(
          "--step-target-ms", &step_target_ms,
          "Target step latency while requests decode (default: 80, and only during a long prefill)")
      .Type("N")
      .Range(1, 60'000)
      .Group("Continuous batching");
  add("--max-queue", &max_queue, 0, 1'000'000,
      "Maximum queued sequences; further requests get 429");
  options
      .Add("--prefill-chunk", &prefill_chunk,
           "Chunked prefill: maximum prompt tokens per step while other requests decode; auto "
           "follows measured costs")
      .Type("auto|N")
      .Check(PrefillChunkProblem)
      .ShowDefault()
      .Group("Continuous batching");
  speculate.Register(options);
}

SchedulerOptions SchedulerFlags::ToOptions(uint32_t max_logits_rows) const {
  SchedulerOptions options;
  options.max_batch = max_batch;
  options.max_batch_tokens = max_batch_tokens;
  options.max_logits_rows = max_logits_rows;
  options.max_queue = max_queue;
  options.prefill_chunk =
      prefill_chunk == "auto" ? 0 : static_cast<uint32_t>(std::stoul(prefill_chunk));
  options.always_keep_pace = step_target_ms != 0;
  if (options.always_keep_pace) options.step_target_us = TimeUs{step_target_ms} * 1000;
  options.speculate = speculate.value();
  options.batch_wait_us = TimeUs{batch_wait_ms} * 1000;
  return options;
}

}  // namespace kvasir
