if(POLICY CMP0167)
  cmake_policy(SET CMP0167 NEW)  # Boost describes itself to CMake 3.30 and later.
endif()
find_package(Boost 1.81 REQUIRED)  # Headers alone: Asio and Beast.
pkg_check_modules(ZSTD REQUIRED IMPORTED_TARGET libzstd)
kvasir_module(http DEPS base io LIBS Boost::headers Threads::Threads OpenSSL::SSL CURL::libcurl PkgConfig::ZSTD)
target_compile_definitions(kvasir_http PRIVATE BOOST_ASIO_NO_DEPRECATED)
if(KVASIR_SANITIZE MATCHES "thread")
  # The thread sanitizer does not support fences, and g++ refuses to compile them with it. Asio uses
  # its fences in addition to mutexes, so they can be left out.
  target_compile_definitions(kvasir_http PRIVATE BOOST_ASIO_DISABLE_FENCED_BLOCK)
endif()
