// The set-up of libcurl that downloads, image fetches and HttpClient share. Thread: any.
#ifndef KVASIR_IO_CURL_HANDLE_H_
#define KVASIR_IO_CURL_HANDLE_H_

#include <memory>

namespace kvasir {

using CurlHandle = std::unique_ptr<void, void (*)(void*)>;

// These return libcurl's CURL and CURLM.
CurlHandle NewCurl();
CurlHandle NewCurlMulti();

}  // namespace kvasir

#endif  // KVASIR_IO_CURL_HANDLE_H_
