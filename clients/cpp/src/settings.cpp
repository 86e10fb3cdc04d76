#include "settings.hpp"

#include <unistd.h>

#include <algorithm>
#include <array>
#include <charconv>
#include <cmath>
#include <cstdio>

#include "failures.hpp"
#include "names.hpp"

namespace oms::detail {
namespace {

constexpr std::array<std::string_view, 8> url_options{"TLS",         "TLS_AUTHORITY",   "TLS_CERTIFICATE",
                                                      "TLS_KEY",     "ALLOW_CLEARTEXT", "OPERATION_TIMEOUT",
                                                      "CONSUMER_ID", "PRODUCER_ID"};

bool is_url_option(std::string_view name) {
    return std::find(url_options.begin(), url_options.end(), name) != url_options.end();
}

[[noreturn]] void refuse_attribute(const std::string& name, const std::string& wanted) {
    fail(Code::bad_parameter, "the attribute " + name + " must be " + wanted, "Correct it", name);
}

const Value* attribute_in(const KeyValue& attributes, std::string_view name) {
    const auto found = attributes.find(name);
    return found == attributes.end() || found->second.index() == 0 ? nullptr : &found->second;
}

std::optional<bool> flag_attribute(const KeyValue& attributes, const char* name) {
    const auto* value = attribute_in(attributes, name);
    if (value == nullptr) return std::nullopt;
    if (const auto* flag = std::get_if<bool>(value)) return *flag;
    const auto* text = std::get_if<std::string>(value);
    if (text == nullptr || (*text != "true" && *text != "false")) refuse_attribute(name, "true or false");
    return *text == "true";
}

Duration timeout_attribute(const Value& value) {
    double ms = 0;
    if (const auto* whole = std::get_if<std::int64_t>(&value)) ms = static_cast<double>(*whole);
    if (const auto* real = std::get_if<double>(&value)) ms = *real;
    if (const auto* text = std::get_if<std::string>(&value)) {
        const auto* end = text->data() + text->size();
        if (std::from_chars(text->data(), end, ms).ptr != end) ms = 0;
    }
    if (!std::isfinite(ms) || ms <= 0) refuse_attribute("OPERATION_TIMEOUT", "a number of milliseconds over 0");
    return Duration(static_cast<Duration::rep>(std::ceil(std::min(ms, 1e12))));
}

std::optional<TlsFiles> tls_attributes(const Settings& settings) {
    for (const auto& [name, value] : settings.attributes) {
        // Other attributes are the application's, but a misspelt one of these would leave a connection unprotected.
        if (name.starts_with("TLS") && !is_url_option(name)) {
            fail(Code::bad_parameter, "this client has no attribute " + name,
                 "Use TLS, TLS_AUTHORITY, TLS_CERTIFICATE or TLS_KEY", name);
        }
    }
    TlsFiles files{settings.text("TLS_AUTHORITY"), settings.text("TLS_CERTIFICATE"), settings.text("TLS_KEY")};
    const bool has_files = !files.authority.empty() || !files.certificate.empty() || !files.key.empty();
    if (!flag_attribute(settings.attributes, "TLS").value_or(has_files)) {
        if (has_files) refuse_attribute("TLS", "true or unset, since files for TLS are given");
        return std::nullopt;
    }
    if (files.certificate.empty() && !files.key.empty()) refuse_attribute("TLS_CERTIFICATE", "given with TLS_KEY");
    return files;
}

std::string this_process() {
    std::array<char, 256> name{};
    const bool named = gethostname(name.data(), name.size() - 1) == 0;
    return storable(named ? name.data() : "localhost", name.size()) + ":" + std::to_string(getpid());
}

void log_to_stderr(LogLevel level, std::string_view text) {
    if (level >= LogLevel::warning) (void)std::fprintf(stderr, "oms: %s\n", std::string(text).c_str());
}

}  // namespace

Settings::Settings(std::string_view url, AccessPointOptions options)
    : attributes(std::move(options.attributes)), born_host(this_process()), key(std::move(options.account_key)) {
    auto parsed = parse_url(url);
    if (parsed.driver != "oms") {
        fail(Code::cannot_build_an_access_point, "the C++ client has no driver `" + parsed.driver + "`",
             "Run `oms serve`, and connect to oms://HOST[:PORT]");
    }
    for (const auto& [name, value] : parsed.options) {
        if (!is_url_option(name)) {
            fail(Code::access_point_url_illegal, "a URL cannot have the option " + name,
                 name == "ACCOUNT_KEY" ? "Give the key as an attribute" : "Leave it out", name);
        }
        attributes[name] = value;
    }
    attributes["ACCESS_POINTS"] = parsed.access_points;
    attributes["REGION"] = region = parsed.region;
    if (!parsed.account.empty()) attributes["ACCOUNT_ID"] = parsed.account;
    hosts = std::move(parsed.hosts);
    account = text("ACCOUNT_ID");
    name_space = options.current_namespace.empty() ? parsed.name_space : options.current_namespace;
    if (name_space.empty()) name_space = "default";
    check_name(name_space, "namespace");
    if (!key) key = [fixed = text("ACCOUNT_KEY")] { return fixed; };
    attributes.erase("ACCOUNT_KEY");
    tls = tls_attributes(*this);
    allow_cleartext = flag_attribute(attributes, "ALLOW_CLEARTEXT").value_or(false);
    if (const auto* value = attribute_in(attributes, "OPERATION_TIMEOUT"))
        operation_timeout = timeout_attribute(*value);
    if (!options.log) options.log = log_to_stderr;
    log = [given = std::move(options.log)](LogLevel level, std::string_view line) {
        try {
            given(level, line);
        } catch (...) {  // NOLINT(bugprone-empty-catch): there is nowhere left to report it
        }
    };
    for (const auto& [name, value] : attributes) {
        const bool from_url = name == "ACCESS_POINTS" || name == "REGION" || name == "ACCOUNT_ID";
        if (!from_url && !is_url_option(name)) log(LogLevel::warning, "this client does not use the attribute " + name);
    }
}

std::string Settings::text(const char* attribute) const {
    const auto* value = attribute_in(attributes, attribute);
    if (value == nullptr) return {};
    if (!std::holds_alternative<std::string>(*value)) refuse_attribute(attribute, "text");
    return std::get<std::string>(*value);
}

}  // namespace oms::detail
