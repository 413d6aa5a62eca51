// Any bytes as a config.json: they are refused in one line, or give a family whose rules can be applied.
#include <map>
#include <string>
#include <string_view>

#include "base/check.h"
#include "hub/family.h"
#include "tests/fuzz/fuzz_target.h"

KVASIR_FUZZ_TARGET(hub_config) {
  const auto model = kvasir::ReadFolderModel({reinterpret_cast<const char*>(data), size});
  KV_CHECK(kvasir::MessageOf(model.status()).find('\n') == std::string_view::npos);
  if (!model.ok() || model->family->map_tensors == nullptr) return;
  kvasir::TensorTable table({}, kvasir::LayerCountOf(model->config));
  model->family->map_tensors(model->config, table);
  KV_CHECK(table.Finish().value_or(std::map<std::string, kvasir::TensorView>()).empty());
}
