// MessagePack. Floats stay floats, and nothing is allocated for a declared length.
#pragma once

#include <cstring>
#include <stdexcept>
#include <string_view>

#include "blob.hpp"

namespace oms::wire {

/// Bytes that break their format. Whoever knows what they were for turns it into an error with a code.
struct Malformed : std::runtime_error {
    using std::runtime_error::runtime_error;
};
[[noreturn]] void malformed(const char* reason);

template <class Unsigned>
Unsigned load_big_endian(const std::byte* at) noexcept {
    std::uint64_t value = 0;
    for (std::size_t i = 0; i < sizeof(Unsigned); ++i) value = value << 8 | std::to_integer<std::uint64_t>(at[i]);
    return static_cast<Unsigned>(value);
}

template <class Unsigned>
void store_big_endian(std::byte* at, Unsigned value) noexcept {
    for (std::size_t i = 0; i < sizeof value; ++i) at[i] = static_cast<std::byte>(value >> 8 * (sizeof value - 1 - i));
}

inline std::span<const std::byte> bytes_of(std::string_view text) noexcept { return std::as_bytes(std::span(text)); }
inline std::string_view chars_of(std::span<const std::byte> bytes) noexcept {
    return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

/// A writer of the shortest form of each value.
class Writer {
public:
    explicit Writer(std::size_t capacity = 128) : buffer_(capacity) {}

    void nil() { *append(1) = std::byte{0xc0}; }
    void boolean(bool value) { *append(1) = value ? std::byte{0xc3} : std::byte{0xc2}; }
    void integer(std::int64_t value);
    void real(double value);
    void text(std::string_view value);
    void binary(std::span<const std::byte> value);
    /// As `binary`, but a large one is not copied before `take`.
    void shared(const Blob& value);
    void array(std::size_t count);
    void map(std::size_t count);
    void raw(std::span<const std::byte> bytes) {
        if (!bytes.empty()) std::memcpy(append(bytes.size()), bytes.data(), bytes.size());
    }
    /// Room for bytes that the caller writes.
    std::byte* append(std::size_t count) {
        if (buffer_.size() - size_ < count) buffer_.resize(2 * size_ + count);
        size_ += count;
        return buffer_.data() + (size_ - count);
    }

    [[nodiscard]] std::size_t size() const noexcept { return size_; }
    Bytes take();
    std::vector<Blob> take_pieces();

private:
    template <class Unsigned>
    void tagged(unsigned tag, Unsigned value);
    void length(unsigned tag16, std::size_t count);
    void binary_head(std::size_t size);

    Bytes buffer_;
    std::size_t size_ = 0;
    /// Shared bytes, and the places in the buffer where they belong.
    std::vector<std::pair<std::size_t, Blob>> shared_;
};

/// A reader of untrusted bytes, which must outlive it. It throws `Malformed`.
class Reader {
public:
    explicit Reader(const Blob& source)
        : owner_(&source.owner),
          at_(source.bytes.data()),
          end_(at_ + source.bytes.size()),
          allowance_((std::size_t{64} << 20) + 4 * source.bytes.size()) {}
    explicit Reader(Blob&&) = delete;

    /// Takes the next value only if it is nil.
    bool nil() {
        if (peek() != 0xc0) return false;
        ++at_;
        return true;
    }
    bool boolean();
    std::int64_t integer();
    double real();
    std::string_view text();
    std::span<const std::byte> binary();
    std::size_t array();
    std::size_t map();
    /// Any value. An array, a map or an extension is passed over and reads as `std::monostate`.
    Value value();
    /// Passes over a value of any depth, and returns its encoding.
    std::span<const std::byte> skip();

    [[nodiscard]] bool at_text() const { return (peek() & 0xe0) == 0xa0 || (peek() >= 0xd9 && peek() <= 0xdb); }
    [[nodiscard]] Blob share(std::span<const std::byte> part) const { return {*owner_, part}; }
    /// Accounts for memory, since an element of one byte can decode to many.
    void charge(std::size_t bytes);
    void expect_end() const;

private:
    [[nodiscard]] std::size_t left() const noexcept { return static_cast<std::size_t>(end_ - at_); }
    [[nodiscard]] unsigned peek() const {
        if (at_ == end_) malformed("the bytes end too early");
        return std::to_integer<unsigned>(*at_);
    }
    unsigned tag();
    std::span<const std::byte> take(std::size_t count);
    /// An unsigned number of 2^`exponent` bytes.
    std::uint64_t number(unsigned exponent);

    const std::shared_ptr<const void>* owner_;
    const std::byte *at_, *end_;
    std::size_t allowance_;
};

}  // namespace oms::wire
