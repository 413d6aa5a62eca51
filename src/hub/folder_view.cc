#include "hub/folder_view.h"

#include <sys/mman.h>

#include <algorithm>
#include <span>
#include <utility>

#include "base/check.h"
#include "base/mutex.h"
#include "gguf/quoted_text.h"
#include "model/config/quantize_plan.h"

namespace kvasir {

// The memory of one converted tensor. It has addresses from the start, and pages only while it is
// prepared.
class FolderView::Converted {
 public:
  Converted(const TensorView& view, TensorView::Release release)
      : view_(view),
        release_(std::move(release)),
        size_(view.byte_count()),
        memory_(mmap(nullptr, size_, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)) {}
  ~Converted() {
    if (ok()) munmap(memory_, size_);
  }
  Converted(const Converted&) = delete;
  Converted& operator=(const Converted&) = delete;

  bool ok() const { return memory_ != MAP_FAILED; }
  const TensorView& view() const { return view_; }
  std::span<std::byte> bytes() const { return {static_cast<std::byte*>(memory_), size_}; }

  void Prepare() {
    constexpr size_t kSliceBytes = size_t{16} << 20;  // The file's pages go after each slice.
    const MutexLock lock(mutex_);
    if (std::exchange(is_prepared_, true)) return;
    KV_CHECK_EQ(mprotect(memory_, size_, PROT_READ | PROT_WRITE), 0);
    (void)madvise(memory_, size_, MADV_HUGEPAGE);  // If the kernel refuses, only time is lost.
    for (size_t at = 0; at < size_; at += kSliceBytes) {
      view_.Read(at, bytes().subspan(at, std::min(kSliceBytes, size_ - at)), release_);
    }
  }

  void Drop() {
    const MutexLock lock(mutex_);
    is_prepared_ = false;
    KV_CHECK(mmap(memory_, size_, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) ==
             memory_);
  }

 private:
  const TensorView& view_;
  const TensorView::Release release_;
  const size_t size_;
  void* const memory_;
  Mutex mutex_;
  bool is_prepared_ = false;
};

namespace {

GgufTensor TensorOfShape(std::string_view name, WeightFormat format,
                         const TensorView::Shape& shape) {
  GgufTensor tensor;
  tensor.name = name;
  tensor.format = format;
  tensor.dim_count = static_cast<uint32_t>(shape.size());
  std::fill(std::begin(tensor.dims), std::end(tensor.dims), 1);
  std::copy(shape.rbegin(), shape.rend(), tensor.dims);
  return tensor;
}

}  // namespace

FolderView::FolderView() = default;
FolderView::~FolderView() = default;

StatusOr<std::unique_ptr<FolderView>> FolderView::Create(
    const GgufMetadata& metadata, const std::map<std::string, std::vector<float>>& vectors,
    const std::map<std::string, TensorView>& views, uint64_t file_bytes,
    const TensorView::Release& release) {
  std::unique_ptr<FolderView> folder(new FolderView());
  folder->header_ = metadata.FileBytes();
  folder->vectors_ = vectors;
  folder->views_ = views;
  std::vector<GgufTensor> tensors;
  for (const auto& [name, values] : folder->vectors_) {
    if (values.empty()) return InvalidArgument("tensor {} would have no values", Quoted(name));
    tensors.push_back(TensorOfShape(name, WeightFormat::kF32, {values.size()}));
    tensors.back().bytes = std::as_bytes(std::span(values));
  }
  for (const auto& [name, view] : folder->views_) {
    if (*std::max_element(view.shape().begin(), view.shape().end()) > UINT32_MAX) {
      return InvalidArgument("tensor {}: a dimension is too large", Quoted(name));
    }
    GgufTensor& tensor = tensors.emplace_back(TensorOfShape(name, view.format(), view.shape()));
    tensor.bytes = view.InPlace();
    if (!tensor.bytes.empty()) continue;
    auto converted = std::make_unique<Converted>(view, release);
    if (!converted->ok()) {
      return ResourceExhausted("tensor {}: there is no address space for its {} bytes",
                               Quoted(name), view.byte_count());
    }
    tensor.bytes = converted->bytes();
    if (LayerOfTensor(name).has_value() && IsMatrix(name, tensor.rows())) {
      folder->lazy_[name] = std::move(converted);
    } else {
      converted->Prepare();
      folder->eager_.push_back(std::move(converted));
    }
  }
  std::stable_sort(tensors.begin(), tensors.end(), [](const GgufTensor& a, const GgufTensor& b) {
    return LayerOfTensor(a.name) < LayerOfTensor(b.name);
  });
  KV_ASSIGN_OR_RETURN(folder->gguf_, GgufFile::Assemble(std::as_bytes(std::span(folder->header_)),
                                                        std::move(tensors), file_bytes));
  return folder;
}

void FolderView::Prepare(std::string_view name) const {
  if (const auto found = lazy_.find(name); found != lazy_.end()) found->second->Prepare();
}

void FolderView::Drop(std::string_view name) const {
  if (const auto found = lazy_.find(name); found != lazy_.end()) found->second->Drop();
}

const TensorView* FolderView::FindUnprepared(std::string_view name) const {
  const auto found = lazy_.find(name);
  return found == lazy_.end() ? nullptr : &found->second->view();
}

Status WithoutOffset(const Status& status) {
  const std::string_view message = MessageOf(status);
  if (!message.ends_with(')')) return status;
  return MakeStatus(status.code(), message.substr(0, message.rfind(" (at offset ")));
}

}  // namespace kvasir
