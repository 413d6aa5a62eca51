find_package(ZLIB REQUIRED)
kvasir_module(io DEPS base LIBS CURL::libcurl OpenSSL::SSL OpenSSL::Crypto ZLIB::ZLIB resolv)
kvasir_optimize(kvasir_io -O1)
