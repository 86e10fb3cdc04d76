// The clock of all deadlines.
#pragma once

#include <chrono>

namespace oms::detail {

using Clock = std::chrono::steady_clock;

/// The deadline of a wait that has no time limit. `time_point::max()` cannot serve, because some standard libraries
/// convert a deadline to the system's clock, and that value would overflow.
inline constexpr Clock::time_point no_deadline{std::chrono::years{150}};

}  // namespace oms::detail
