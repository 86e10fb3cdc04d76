#include "msgpack.hpp"

#include <bit>
#include <limits>

#include "failures.hpp"
#include "names.hpp"

namespace oms::wire {

void malformed(const char* reason) { throw Malformed(reason); }

template <class Unsigned>
void Writer::tagged(unsigned tag, Unsigned value) {
    std::byte* at = append(1 + sizeof value);
    *at = static_cast<std::byte>(tag);
    store_big_endian(at + 1, value);
}

void Writer::length(unsigned tag16, std::size_t count) {
    if (count <= 0xffff) return tagged(tag16, static_cast<std::uint16_t>(count));
    if (count > 0xffffffff) detail::fail(Code::message_body_too_large, "a value has more than 4 GiB", "Send less.");
    tagged(tag16 + 1, static_cast<std::uint32_t>(count));
}

void Writer::integer(std::int64_t value) {
    if (value >= -32 && value < 128) {
        *append(1) = static_cast<std::byte>(value);
        return;
    }
    const auto bits = static_cast<std::uint64_t>(value);
    const unsigned tag = value < 0 ? 0xd0 : 0xcc;
    const std::uint64_t magnitude = value < 0 ? ~bits << 1 : bits;
    if (magnitude <= 0xff) return tagged(tag, static_cast<std::uint8_t>(bits));
    if (magnitude <= 0xffff) return tagged(tag + 1, static_cast<std::uint16_t>(bits));
    if (magnitude <= 0xffffffff) return tagged(tag + 2, static_cast<std::uint32_t>(bits));
    tagged(tag + 3, bits);
}

void Writer::real(double value) { tagged(0xcb, std::bit_cast<std::uint64_t>(value)); }

void Writer::text(std::string_view value) {
    if (value.size() < 32) {
        *append(1) = static_cast<std::byte>(0xa0 | value.size());
    } else if (value.size() <= 0xff) {
        tagged(0xd9, static_cast<std::uint8_t>(value.size()));
    } else {
        length(0xda, value.size());
    }
    raw(bytes_of(value));
}

void Writer::binary_head(std::size_t size) {
    if (size > 0xff) return length(0xc5, size);
    tagged(0xc4, static_cast<std::uint8_t>(size));
}

void Writer::binary(std::span<const std::byte> value) {
    binary_head(value.size());
    raw(value);
}

void Writer::shared(const Blob& value) {
    if (value.bytes.size() < 4096) return binary(value.bytes);
    binary_head(value.bytes.size());
    shared_.emplace_back(size_, value);
}

void Writer::array(std::size_t count) {
    if (count >= 16) return length(0xdc, count);
    *append(1) = static_cast<std::byte>(0x90 | count);
}

void Writer::map(std::size_t count) {
    if (count >= 16) return length(0xde, count);
    *append(1) = static_cast<std::byte>(0x80 | count);
}

Bytes Writer::take() {
    if (shared_.empty()) {
        buffer_.resize(size_);
        return std::move(buffer_);
    }
    Bytes whole;
    for (const Blob& piece : take_pieces()) whole.insert(whole.end(), piece.bytes.begin(), piece.bytes.end());
    return whole;
}

std::vector<Blob> Writer::take_pieces() {
    buffer_.resize(size_);
    const Blob own = Blob::of(std::move(buffer_));
    std::vector<Blob> pieces;
    std::size_t from = 0;
    for (auto& [place, blob] : shared_) {
        pieces.push_back({own.owner, own.bytes.subspan(from, place - from)});
        pieces.push_back(std::move(blob));
        from = place;
    }
    if (from < size_) pieces.push_back({own.owner, own.bytes.subspan(from)});
    return pieces;
}

inline unsigned Reader::tag() {
    const unsigned first = peek();
    ++at_;
    return first;
}

inline std::span<const std::byte> Reader::take(std::size_t count) {
    if (count > left()) malformed("the bytes end too early");
    at_ += count;
    return {at_ - count, count};
}

inline std::uint64_t Reader::number(unsigned exponent) {
    std::uint64_t result = 0;
    for (const std::byte each : take(std::size_t{1} << exponent))
        result = result << 8 | std::to_integer<unsigned>(each);
    return result;
}

bool Reader::boolean() {
    const unsigned first = tag();
    if (first != 0xc2 && first != 0xc3) malformed("a boolean was expected");
    return first == 0xc3;
}

std::int64_t Reader::integer() {
    const unsigned first = tag();
    if (first < 0x80) return first;
    if (first >= 0xe0) return std::int64_t{first} - 0x100;
    if (first < 0xcc || first > 0xd3) malformed("an integer was expected");
    const std::uint64_t bits = number(first & 3);
    if (first < 0xd0) {
        if (bits >> 63 != 0) malformed("an integer has more than 64 bits with its sign");
        return static_cast<std::int64_t>(bits);
    }
    const unsigned unused = 64 - (8U << (first & 3));
    return static_cast<std::int64_t>(bits << unused) >> unused;
}

double Reader::real() {
    if (peek() != 0xca && peek() != 0xcb) return static_cast<double>(integer());
    if (tag() == 0xca) return std::bit_cast<float>(static_cast<std::uint32_t>(number(2)));
    return std::bit_cast<double>(number(3));
}

std::string_view Reader::text() {
    if (!at_text()) malformed("a string was expected");
    const unsigned first = tag();
    const std::string_view result = chars_of(take(first < 0xc0 ? first & 0x1f : number(first - 0xd9)));
    if (!detail::is_utf8(result)) malformed("a string is not UTF-8");
    return result;
}

std::span<const std::byte> Reader::binary() {
    const unsigned first = tag();
    if (first < 0xc4 || first > 0xc6) malformed("bytes were expected");
    return take(number(first - 0xc4));
}

std::size_t Reader::array() {
    const unsigned first = tag();
    if ((first & 0xf0) == 0x90) return first & 0xf;
    if (first != 0xdc && first != 0xdd) malformed("an array was expected");
    return number(first - 0xdb);
}

std::size_t Reader::map() {
    const unsigned first = tag();
    if ((first & 0xf0) == 0x80) return first & 0xf;
    if (first != 0xde && first != 0xdf) malformed("a map was expected");
    return number(first - 0xdd);
}

Value Reader::value() {
    const unsigned first = peek();
    if (first < 0x80 || first >= 0xe0 || (first >= 0xcc && first <= 0xd3)) return integer();
    if (at_text()) return std::string(text());
    if (first == 0xc2 || first == 0xc3) return boolean();
    if (first == 0xca || first == 0xcb) return real();
    if (first >= 0xc4 && first <= 0xc6) {
        const auto bytes = binary();
        return Bytes(bytes.begin(), bytes.end());
    }
    skip();
    return {};
}

std::span<const std::byte> Reader::skip() {
    const std::byte* begin = at_;
    // A count of pending values takes the place of recursion, so depth costs no stack.
    for (std::uint64_t pending = 1; pending > 0; --pending) {
        if (pending > left()) malformed("the bytes end too early");
        const unsigned first = tag();
        if (first < 0x80 || first >= 0xe0 || first == 0xc0 || first == 0xc2 || first == 0xc3) continue;
        if (first == 0xc1) malformed("a value is of no type");
        if (first < 0xa0) {
            pending += std::uint64_t{first & 0xf} * (first < 0x90 ? 2 : 1);
        } else if (first < 0xc0) {
            take(first & 0x1f);
        } else if (first <= 0xc6) {
            take(number(first - 0xc4));
        } else if (first <= 0xc9) {
            take(number(first - 0xc7) + 1);
        } else if (first <= 0xd3) {
            number(first & 3);
        } else if (first <= 0xd8) {
            take((std::size_t{1} << (first - 0xd4)) + 1);
        } else if (first <= 0xdb) {
            take(number(first - 0xd9));
        } else {
            pending += number(1 + (first & 1)) * (first >= 0xde ? 2 : 1);
        }
    }
    return {begin, at_};
}

void Reader::charge(std::size_t bytes) {
    if (bytes > allowance_) malformed("there are too many elements");
    allowance_ -= bytes;
}

void Reader::expect_end() const {
    if (at_ != end_) malformed("there are bytes after the end");
}

}  // namespace oms::wire
