#include "url.hpp"

#include <algorithm>
#include <charconv>
#include <optional>

#include "failures.hpp"
#include "names.hpp"

namespace oms::detail {
namespace {

constexpr std::uint16_t default_port = 7667;

[[noreturn]] void refuse_url(const std::string& why) {
    fail(Code::access_point_url_illegal, "the URL is illegal: " + why,
         "Write oms://HOST[:PORT], or oms:oms://[ACCOUNT@]HOST[:PORT][,HOST...]/REGION[:NAMESPACE]");
}

/// Removes and returns what follows the first separator.
std::optional<std::string_view> cut_tail(std::string_view& text, char separator) {
    const auto at = text.find(separator);
    if (at == std::string_view::npos) return std::nullopt;
    const auto tail = text.substr(at + 1);
    text = text.substr(0, at);
    return tail;
}

std::string_view without_spaces(std::string_view text) {
    while (text.starts_with(' ')) text.remove_prefix(1);
    while (text.ends_with(' ')) text.remove_suffix(1);
    return text;
}

bool is_ascii_letter(char c) { return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z'); }

/// Whether a text is not empty, and has only letters, digits and `others`.
bool is_word(std::string_view text, std::string_view others) {
    return !text.empty() && std::all_of(text.begin(), text.end(), [&](char c) {
        return is_ascii_letter(c) || (c >= '0' && c <= '9') || others.find(c) != std::string_view::npos;
    });
}

std::optional<unsigned> digits_in(std::string_view text, int base) {
    unsigned value = 0;
    const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), value, base);
    if (error != std::errc{} || end != text.data() + text.size()) return std::nullopt;
    return value;
}

Address parse_address(std::string_view text) {
    if (text.empty()) refuse_url("a host is missing");
    std::optional<std::string_view> port;
    bool valid = false;
    if (text.starts_with('[')) {
        text.remove_prefix(1);
        const auto rest = cut_tail(text, ']');
        valid = rest && (rest->empty() || rest->starts_with(':')) && is_word(text, ":.%") &&
                text.find(':') != std::string_view::npos;
        if (valid && !rest->empty()) port = rest->substr(1);
    } else {
        port = cut_tail(text, ':');
        valid = is_word(text, "._-");
    }
    if (!valid) refuse_url("a host must be a name, an IPv4 address or an IPv6 address in brackets");
    const auto number = port ? digits_in(*port, 10).value_or(0) : default_port;
    if (number < 1 || number > 65535 || (port && port->size() > 5)) refuse_url("a port must be from 1 to 65535");
    return {std::string(text), static_cast<std::uint16_t>(number)};
}

void parse_authority(std::string_view text, Url& url) {
    if (const auto hosts = cut_tail(text, '@')) {
        url.account = without_spaces(text);
        if (url.account.empty()) refuse_url("the account before `@` is empty");
        if (url.driver == "oms" && url.account.find(':') != std::string::npos) {
            fail(Code::access_point_url_illegal, "the URL holds a password", "Give it as the attribute ACCOUNT_KEY");
        }
        text = *hosts;
    }
    for (std::optional rest = text; rest;) {
        auto host = *rest;
        rest = cut_tail(host, ',');
        host = without_spaces(host);
        auto address = parse_address(host);
        if (std::find(url.hosts.begin(), url.hosts.end(), address) == url.hosts.end()) {
            url.hosts.push_back(std::move(address));
        }
        url.access_points.append(url.access_points.empty() ? "" : ",").append(host);
    }
}

void parse_region(std::string_view text, Url& url) {
    const auto name_space = cut_tail(text, ':');
    if (text.empty()) refuse_url("it has no region");
    if (text.find_first_of(" ?@#") != std::string_view::npos) refuse_url("its region has a space, `?`, `@` or `#`");
    url.region = text;
    if (!name_space) return;
    try {
        check_name(*name_space, "namespace");
    } catch (const RuntimeException& error) {
        refuse_url(error.reason());
    }
    url.name_space = *name_space;
}

std::string percent_decoded(std::string_view text) {
    std::string decoded;
    for (std::size_t i = 0; i < text.size(); ++i) {
        if (text[i] != '%') {
            decoded += text[i];
            continue;
        }
        const auto byte = text.size() - i > 2 ? digits_in(text.substr(i + 1, 2), 16).value_or(0) : 0;
        if (byte == 0) refuse_url("an option has a wrong `%` escape");
        decoded += static_cast<char>(byte);
        i += 2;
    }
    return decoded;
}

void parse_options(std::string_view text, Url& url) {
    for (std::optional rest = text; rest;) {
        auto name = *rest;
        rest = cut_tail(name, '&');
        const auto value = cut_tail(name, '=');
        if (!value || name.empty()) refuse_url("an option is not NAME=VALUE");
        if (!url.options.emplace(percent_decoded(name), percent_decoded(*value)).second) {
            refuse_url("it has the option " + std::string(name) + " twice");
        }
    }
}

}  // namespace

std::string Address::text() const {
    return (host.find(':') == std::string::npos ? host : "[" + host + "]") + ":" + std::to_string(port);
}

Url parse_url(std::string_view text) {
    if (std::any_of(text.begin(), text.end(), [](unsigned char c) { return c < 0x20 || c == 0x7f; })) {
        refuse_url("it has control characters");
    }
    if (!text.starts_with("oms:")) refuse_url("it does not begin with `oms:`");
    const bool is_short = text.starts_with("oms://");
    auto driver = text.substr(is_short ? 0 : 4);
    auto rest = cut_tail(driver, ':');
    if (!rest || !is_word(driver, "+._-") || !is_ascii_letter(driver[0])) refuse_url("it names no driver");
    Url url;
    url.driver = driver;
    if (driver == "embedded" || driver == "memory") return url;
    if (!rest->starts_with("//")) refuse_url("there is no `://` after `" + url.driver + "`");
    auto authority = rest->substr(2);
    const auto options = driver == "oms" ? cut_tail(authority, '?') : std::nullopt;
    const auto slash = authority.rfind('/');
    if (is_short && slash != std::string_view::npos) refuse_url("it has a region, but names no driver");
    if (!is_short && slash == std::string_view::npos) refuse_url("it has no region");
    parse_region(is_short ? "local" : authority.substr(slash + 1), url);
    parse_authority(authority.substr(0, slash), url);
    if (options) parse_options(*options, url);
    return url;
}

}  // namespace oms::detail
