// StopCheck: how long work for a request learns that its client has left or its time is up.
//
// The work calls it about once a millisecond, on its own thread, and ends with kCancelled as soon as
// it returns true. An empty function never stops the work.
#ifndef KVASIR_BASE_STOP_CHECK_H_
#define KVASIR_BASE_STOP_CHECK_H_

#include <functional>

namespace kvasir {

using StopCheck = std::function<bool()>;

}  // namespace kvasir

#endif  // KVASIR_BASE_STOP_CHECK_H_
