// The entry of libFuzzer. CMake defines FUZZ_TARGET.
#include <cstdint>

#include "targets.hpp"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* data, std::size_t size) {
    oms::fuzz::FUZZ_TARGET(std::as_bytes(std::span(data, size)));
    return 0;
}
