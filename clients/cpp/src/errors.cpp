#include <utility>

#include "error_tables.hpp"
#include "failures.hpp"

namespace oms {
namespace {

detail::CodeTraits traits_of(Code code) noexcept {
    for (const auto& traits : detail::code_traits) {
        if (traits.code == code) return traits;
    }
    return {code, "OMSRuntimeException", false, false};
}

std::string error_summary(Code code, const std::string& reason, const std::string& next_step) {
    std::string summary = "[" + std::to_string(static_cast<int>(code)) + "] " + reason;
    if (next_step.empty()) return summary;
    return summary + (reason.ends_with('.') ? " " : ". ") + next_step;
}

template <class... Parts>
std::exception_ptr exception_of_class(std::string_view name, Parts&&... parts) {
    const auto as = [&]<class Exception>() {
        return std::make_exception_ptr(Exception(std::forward<Parts>(parts)...));
    };
    if (name == "OMSSecurityException") return as.template operator()<SecurityException>();
    if (name == "OMSMessageFormatException") return as.template operator()<MessageFormatException>();
    if (name == "OMSTimeOutException") return as.template operator()<TimeOutException>();
    if (name == "OMSDestinationException") return as.template operator()<DestinationException>();
    if (name == "OMSTransactionException") return as.template operator()<TransactionException>();
    if (name == "OMSUnsupportException") return as.template operator()<UnsupportException>();
    if (name == "OMSRemoteException") return as.template operator()<RemoteException>();
    return as.template operator()<RuntimeException>();
}

}  // namespace

std::string_view to_string(Kind kind) {
    const auto place = static_cast<std::size_t>(kind);
    return detail::kind_names[place < std::size(detail::kind_names) ? place : 0];
}

Kind kind_named(std::string_view name) {
    for (std::size_t place = 0; place < std::size(detail::kind_names); ++place) {
        if (detail::kind_names[place] == name) return static_cast<Kind>(place);
    }
    return Kind::unstated;
}

RuntimeException::RuntimeException(Code code, std::string reason, std::string next_step, std::string field, Kind kind)
    : std::runtime_error(error_summary(code, reason, next_step)),
      code_(code),
      kind_(kind),
      reason_(std::move(reason)),
      next_step_(std::move(next_step)),
      field_(std::move(field)) {}

Kind RuntimeException::kind() const noexcept {
    if (kind_ != Kind::unstated) return kind_;
    for (const auto& rule : detail::implied_kinds) {
        if (rule.code == static_cast<int>(code_) && (rule.field.empty() || rule.field == field_) &&
            (rule.class_name.empty() || rule.class_name == class_name())) {
            return rule.kind;
        }
    }
    return Kind::internal;
}

bool RuntimeException::retryable() const noexcept { return traits_of(code_).retryable; }
bool RuntimeException::indefinite() const noexcept {
    return traits_of(code_).indefinite || std::string_view{class_name()} == "OMSRemoteException";
}

namespace detail {

std::exception_ptr failure(Code code, std::string reason, std::string next_step, std::string field, Kind kind) {
    std::string_view class_name = traits_of(code).class_name;
    // Where a code has several classes, the kind tells which.
    for (const auto& rule : implied_kinds) {
        if (rule.code == static_cast<int>(code) && rule.kind == kind && !rule.class_name.empty()) {
            class_name = rule.class_name;
        }
    }
    return exception_of_class(class_name, code, std::move(reason), std::move(next_step), std::move(field), kind);
}

std::exception_ptr failure(const wire::Refusal& refusal) {
    const auto code = std::in_range<int>(refusal.code) ? static_cast<Code>(refusal.code) : Code::server_error;
    const std::string_view class_name = refusal.class_name.empty() ? traits_of(code).class_name : refusal.class_name;
    return exception_of_class(class_name, code, refusal.reason, refusal.next_step, refusal.field.value_or(""),
                              kind_named(refusal.kind.value_or("")));
}

void fail(Code code, std::string reason, std::string next_step, std::string field, Kind kind) {
    std::rethrow_exception(failure(code, std::move(reason), std::move(next_step), std::move(field), kind));
}

Code code_of_error(const std::exception_ptr& error) {
    try {
        std::rethrow_exception(error);
    } catch (const RuntimeException& coded) {
        return coded.code();
    } catch (...) {
        return Code::server_error;
    }
}

std::string text_of(const std::exception_ptr& error) {
    if (!error) return "no error";
    try {
        std::rethrow_exception(error);
    } catch (const std::exception& thrown) {
        return thrown.what();
    } catch (...) {
        return "an exception that is not a std::exception";
    }
}

}  // namespace detail
}  // namespace oms
