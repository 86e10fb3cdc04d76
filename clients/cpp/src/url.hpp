// URLs of access points (spec/client.md, spec/vectors/urls.json).
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <string_view>
#include <vector>

namespace oms::detail {

struct Address {
    std::string host;
    std::uint16_t port = 0;

    bool operator==(const Address&) const = default;
    bool operator<(const Address& other) const { return host != other.host ? host < other.host : port < other.port; }
    [[nodiscard]] std::string text() const;
};

struct Url {
    std::string driver, account, region, name_space;
    /// The hosts as they were written, without spaces.
    std::string access_points;
    std::vector<Address> hosts;
    std::map<std::string, std::string> options;
};

/// Throws 10001 for a wrong URL. Of one without hosts (`embedded`, `memory`) it reads only the driver.
/// No error repeats the URL, which may hold a password by mistake.
Url parse_url(std::string_view text);

}  // namespace oms::detail
