#include "io/curl_handle.h"

#include <curl/curl.h>

#include <cstdlib>

#include "base/check.h"

namespace kvasir {
namespace {

CurlHandle Created(void* (*create)(), void (*destroy)(void*)) {
  static const CURLcode kStarted = curl_global_init(CURL_GLOBAL_DEFAULT);
  CurlHandle handle(create(), destroy);
  KV_CHECK(kStarted == CURLE_OK && handle != nullptr);
  return handle;
}

}  // namespace

CurlHandle NewCurl() {
  CurlHandle handle = Created(curl_easy_init, curl_easy_cleanup);
  CURL* const curl = handle.get();
  curl_easy_setopt(curl, CURLOPT_USERAGENT, "kvasir");
  // A call without a deadline must still notice that the other machine is gone.
  curl_easy_setopt(curl, CURLOPT_TCP_KEEPALIVE, 1L);
  // libcurl sets its own trusted certificates, so that OpenSSL ignores these variables.
  if (const char* file = std::getenv("SSL_CERT_FILE")) curl_easy_setopt(curl, CURLOPT_CAINFO, file);
  if (const char* path = std::getenv("SSL_CERT_DIR")) curl_easy_setopt(curl, CURLOPT_CAPATH, path);
  return handle;
}

CurlHandle NewCurlMulti() {
  return Created(curl_multi_init, [](void* multi) { curl_multi_cleanup(multi); });
}

}  // namespace kvasir
