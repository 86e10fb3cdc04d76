// The cutting of a byte stream into frames.
#pragma once

#include <array>
#include <cstdlib>

#include "transport.hpp"

namespace oms::detail {

/// Gives each frame a buffer of its own, into which most of a large one is read directly. It does no I/O.
class FrameReader {
public:
    std::size_t max_frame_bytes = 64 << 10;

    /// The place for the next bytes, once `next` has returned nothing.
    std::span<std::byte> space();
    void arrived(std::size_t count);
    /// Throws for an impossible length.
    std::optional<Frame> next();

private:
    struct Free {
        void operator()(std::byte* bytes) const { std::free(bytes); }
    };
    void reserve(std::size_t capacity);

    std::array<std::byte, 16 << 10> staged_{};
    std::size_t begin_ = 0, end_ = 0;
    // The frame whose body is incomplete, if there is one.
    Frame frame_;
    std::unique_ptr<std::byte, Free> body_;
    std::size_t length_ = 0, filled_ = 0, capacity_ = 0;
};

}  // namespace oms::detail
