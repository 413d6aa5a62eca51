// Boost calls these functions where it would throw, since this module is compiled without exceptions.
// They raise an exception of the standard library, which ends the program with its message.
#include <boost/throw_exception.hpp>
#include <exception>
#include <new>
#include <stdexcept>

namespace boost {

void throw_exception(const std::exception& error) {
  if (dynamic_cast<const std::bad_alloc*>(&error) != nullptr) std::__throw_bad_alloc();
  std::__throw_runtime_error(error.what());
}

void throw_exception(const std::exception& error, const source_location&) {
  throw_exception(error);
}

}  // namespace boost
