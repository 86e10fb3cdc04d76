// The checked URL and attributes of an access point.
#pragma once

#include "openmessaging/access_point.hpp"
#include "transport.hpp"
#include "url.hpp"

namespace oms::detail {

struct Settings {
    /// Throws 10001 for a wrong URL, 10000 for another driver, and 1418 for a wrong attribute.
    Settings(std::string_view url, AccessPointOptions options);

    /// Those of the caller and the URL, without the key.
    KeyValue attributes;
    std::vector<Address> hosts;
    std::string account, region, name_space;
    std::string born_host;
    std::function<std::string()> key;
    std::optional<TlsFiles> tls;
    bool allow_cleartext = false;
    Duration operation_timeout{30'000};
    /// Never throws.
    std::function<void(LogLevel, std::string_view)> log;

    /// Empty if it is unset.
    [[nodiscard]] std::string text(const char* attribute) const;
};

}  // namespace oms::detail
