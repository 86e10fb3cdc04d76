#include "frames.hpp"

#include <algorithm>
#include <cstring>
#include <stdexcept>
#include <utility>

namespace oms::detail {
namespace {

constexpr std::size_t frame_prefix_bytes = 4 + frame_head_bytes;
constexpr std::size_t shared_piece_bytes = 4 << 10;
/// What is reserved on the word of a length alone. Beyond it, a buffer doubles when it is full.
constexpr std::size_t trusted_length = 1 << 20;

void append_frame_word(Bytes& bytes, std::size_t word) {
    for (int shift = 24; shift >= 0; shift -= 8) bytes.push_back(static_cast<std::byte>(word >> shift));
}

std::uint32_t frame_word(const std::byte* bytes) {
    std::uint32_t word = 0;
    for (int i = 0; i < 4; ++i) word = word << 8 | std::to_integer<std::uint32_t>(bytes[i]);
    return word;
}

}  // namespace

void Output::add(wire::FrameKind kind, std::uint32_t request, const std::vector<wire::Blob>& body) {
    auto length = frame_head_bytes;
    for (const auto& piece : body) length += piece.bytes.size();
    append_frame_word(small_, length);
    append_frame_word(small_, static_cast<std::size_t>(kind) << 24);
    append_frame_word(small_, request);
    for (const auto& piece : body) {
        if (piece.bytes.size() < shared_piece_bytes) {
            small_.insert(small_.end(), piece.bytes.begin(), piece.bytes.end());
        } else {
            seal();
            pieces_.push_back(piece);
        }
    }
    size_ += 4 + length;
}

void Output::seal() {
    if (!small_.empty()) pieces_.push_back(wire::Blob::of(std::exchange(small_, {})));
}

std::vector<wire::Blob> Output::take() {
    seal();
    size_ = 0;
    return std::exchange(pieces_, {});
}

void FrameReader::reserve(std::size_t capacity) {
    // Unlike a vector, this neither zeroes the new bytes nor copies large buffers.
    auto* old = body_.release();
    auto* grown = static_cast<std::byte*>(std::realloc(old, capacity));
    body_.reset(grown != nullptr ? grown : old);
    if (grown == nullptr) throw std::bad_alloc();
    capacity_ = capacity;
}

std::span<std::byte> FrameReader::space() {
    if (body_) {
        if (filled_ == capacity_) reserve(std::min(length_, 2 * capacity_));
        return {body_.get() + filled_, capacity_ - filled_};
    }
    std::memmove(staged_.data(), staged_.data() + begin_, end_ - begin_);
    end_ -= std::exchange(begin_, 0);
    return std::span(staged_).subspan(end_);
}

void FrameReader::arrived(std::size_t count) { (body_ ? filled_ : end_) += count; }

std::optional<Frame> FrameReader::next() {
    if (!body_) {
        if (end_ - begin_ < 4) return std::nullopt;
        const auto* head = staged_.data() + begin_;
        const std::size_t length = frame_word(head);
        if (length < frame_head_bytes || length > max_frame_bytes) {
            throw std::runtime_error("it sent a frame with the impossible length " + std::to_string(length));
        }
        if (end_ - begin_ < frame_prefix_bytes) return std::nullopt;
        begin_ += frame_prefix_bytes;
        frame_ = {static_cast<wire::FrameKind>(head[4]), frame_word(head + 8)};
        length_ = length - frame_head_bytes;
        if (length_ == 0) return frame_;
        reserve(std::min(length_, trusted_length));
        filled_ = std::min(length_, end_ - begin_);
        std::memcpy(body_.get(), head + frame_prefix_bytes, filled_);
        begin_ += filled_;
    }
    if (filled_ < length_) return std::nullopt;
    const std::span<const std::byte> bytes(body_.get(), length_);
    return Frame{frame_.kind, frame_.request, {std::shared_ptr<std::byte>(std::move(body_)), bytes}};
}

}  // namespace oms::detail
