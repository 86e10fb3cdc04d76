// Bytes that are shared instead of copied.
#pragma once

#include <memory>
#include <span>

#include "openmessaging/value.hpp"

namespace oms::wire {

/// Immutable bytes, and whatever keeps them in memory.
struct Blob {
    std::shared_ptr<const void> owner{};
    std::span<const std::byte> bytes{};

    static Blob of(Bytes&& content) {
        auto held = std::make_shared<const Bytes>(std::move(content));
        const std::span<const std::byte> all = *held;
        return {std::move(held), all};
    }
};

}  // namespace oms::wire
