// Values of properties and settings.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <variant>
#include <vector>

namespace oms {

using Bytes = std::vector<std::byte>;
using Duration = std::chrono::milliseconds;
using Timestamp = std::chrono::time_point<std::chrono::system_clock, Duration>;

/// A value that keeps its type in every language. `std::monostate` unsets a setting, and is no valid property.
using Value = std::variant<std::monostate, bool, std::int64_t, double, std::string, Bytes>;
using KeyValue = std::map<std::string, Value, std::less<>>;

}  // namespace oms
