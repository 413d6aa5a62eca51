find_package(ZLIB REQUIRED)
kvasir_module(io DEPS base LIBS CURL::libcurl OpenSSL::Crypto ZLIB::ZLIB resolv)
target_compile_options(kvasir_io PRIVATE -O1)
