// The compression and checksum of batches.
#pragma once

#include "blob.hpp"

namespace oms::detail {

/// The values of the two lowest bits of a batch's attributes.
inline constexpr unsigned zstd_method = 1, lz4_method = 2;
/// The most that readers decompress.
inline constexpr std::size_t max_records_bytes = std::size_t{256} << 20;

/// A copy of `whole` in which all after the first `kept` bytes is one compressed frame.
Bytes compress(unsigned method, std::span<const std::byte> whole, std::size_t kept);
/// Throws `wire::Malformed`. Memory grows with the output, whatever size the frame declares.
Bytes decompress(unsigned method, std::span<const std::byte> frame);
std::uint32_t crc32c(std::span<const std::byte> bytes) noexcept;

}  // namespace oms::detail
