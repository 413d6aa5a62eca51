#include "server/model/device_choice.h"

#include "model/config/model_config.h"
#include "model/encoder/text_encoder.h"
#include "model/gpu/profile.h"
#include "model/gpu/support.h"
#include "server/model/model_room.h"

namespace kvasir {
namespace {

StatusOr<gpu::Card> FindCard(const ModelSettings& flags) {
  KV_ASSIGN_OR_RETURN(const gpu::Driver* const driver,
                      gpu::DriverOf(flags.gpu().value_or(gpu::DeviceKind::kGpu)));
  return gpu::Card::Find(*driver);
}

}  // namespace

// A GPU's errors end with advice to take the CPU, which is what happens.
DeviceChoice DeviceChoice::OfCpu(const Status& obstacle) {
  const std::string_view message = MessageOf(obstacle);
  const size_t advice = message.find("--device cpu");
  const size_t end = advice == std::string_view::npos ? advice : message.rfind("; ", advice);
  return {"CPU", std::string(message.substr(0, end))};
}

DeviceProfile ExpectedProfile(const ModelSettings& flags) {
  if (!flags.gpu().has_value()) return {};
  const StatusOr<gpu::Card> card = FindCard(flags);
  return card.ok() ? ProfileOf(*card) : DeviceProfile();
}

StatusOr<std::string> FindGpuFor(const ModelSettings& flags, const GgufFile& model) {
  if (flags.is_staged) return Unimplemented("stages do not run on a GPU");
  if (IsTextEncoder(model)) return Unimplemented("text encoders do not run on a GPU");
  if (!flags.adapters.fetched.empty())
    return Unimplemented("a GPU cannot apply an adapter per request");
  KV_ASSIGN_OR_RETURN(const ModelConfig config, ReadModelConfig(model));
  KV_RETURN_IF_ERROR(CheckGpuSupport(config));
  KV_ASSIGN_OR_RETURN(const gpu::Card card, FindCard(flags));
  return card.name;
}

std::string HintOfUnusedGpu(const ModelSettings& flags, const GgufFile& model) {
  // The driver reserves many addresses, which the model may need.
  if (!flags.device.empty() || AreAddressesLimited()) return "";
  const StatusOr<std::string> name = FindGpuFor(flags, model);
  if (!name.ok()) return "";
  return fmt::format(
      "{} is not used; with --device auto, it gives the same answers if the model fits", *name);
}

}  // namespace kvasir
