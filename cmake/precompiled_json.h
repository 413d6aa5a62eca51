// nlohmann::json as part of the precompiled headers (KvasirHeaders.cmake).
//
// The library's literal "..."_json is an inline function that calls the parser. So g++ would instantiate
// the whole parser in every unit, which takes most of a second each time. Kvasir does not use the literal.
// The macro leaves it a declaration, and makes its body a template that is never instantiated.
#ifndef KVASIR_CMAKE_PRECOMPILED_JSON_H_
#define KVASIR_CMAKE_PRECOMPILED_JSON_H_

#include <nlohmann/json_fwd.hpp>
#include <stdexcept>

// A misuse of the library ends the program. Without exceptions, the library would not say why.
#define JSON_THROW_USER(error) std::__throw_logic_error(#error)

#if NLOHMANN_JSON_VERSION_MINOR == 11 && NLOHMANN_JSON_VERSION_PATCH == 2 && !defined(__clang__)
#define _json(...)    \
  _json(__VA_ARGS__); \
  template <int>      \
  nlohmann::json UnusedLiteral(__VA_ARGS__)
#endif
#include <nlohmann/json.hpp>
#undef _json

#endif  // KVASIR_CMAKE_PRECOMPILED_JSON_H_
