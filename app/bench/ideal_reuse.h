// The ideal reuse of a request: the longest common prefix of its prompt and any earlier one.
#ifndef KVASIR_APP_BENCH_IDEAL_REUSE_H_
#define KVASIR_APP_BENCH_IDEAL_REUSE_H_

#include <vector>

#include "bench/load_client.h"

namespace kvasir {

// Sets the ideal of each record that has its request, by the template and the tokenizer of the
// server. Sets none if the server does not tell the tokens of every prompt. Drops the requests.
void FindIdealReuse(const LoadTarget& target, std::vector<LoadRecord>* records);

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_IDEAL_REUSE_H_
