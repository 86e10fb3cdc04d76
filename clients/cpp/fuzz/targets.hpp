// Readers of a server's bytes. Whatever they are given, they return: no crash, no other exception, no spin.
#pragma once

#include <cstddef>
#include <span>

namespace oms::fuzz {

/// The kind of a frame in one byte, then its body. Returns whether it could be read.
bool frame(std::span<const std::byte> input);
/// A batch, whose length and checksum are corrected first. Returns whether it could be read.
bool batch(std::span<const std::byte> input);

}  // namespace oms::fuzz
