// The clock of all deadlines.
#pragma once

#include <chrono>

namespace oms::detail {

using Clock = std::chrono::steady_clock;

/// The deadline of what may take any time. It is far below `time_point::max()`, because some standard libraries wait
/// by the system's clock, and overflow when they convert that to it.
inline constexpr Clock::time_point no_deadline{std::chrono::years{150}};

}  // namespace oms::detail
