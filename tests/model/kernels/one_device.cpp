// Autograd asks the driver about every CUDA device that it meets, also that of a fake tensor, and Python
// cannot answer in its place. Loading this library replaces torch's connection to the driver.

#include <ATen/detail/CUDAHooksInterface.h>

#include <memory>

namespace {

class OneDevice final : public at::CUDAHooksInterface {
  bool isBuilt() const override { return true; }
  void init() const override {}
  c10::DeviceIndex deviceCount() const override { return 1; }
  bool hasPrimaryContext(c10::DeviceIndex index) const override { return index == 0; }
};

static_assert(sizeof(OneDevice) == sizeof(at::CUDAHooksInterface), "it must fit where torch's own is");

__attribute__((constructor)) void replace_hooks() {
  const void* hooks = &at::detail::getCUDAHooks();
  std::construct_at(static_cast<OneDevice*>(const_cast<void*>(hooks)));
}

}  // namespace
