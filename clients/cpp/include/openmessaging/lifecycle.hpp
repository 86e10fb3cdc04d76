// What producers and consumers have in common.
#pragma once

#include <exception>
#include <optional>
#include <stop_token>

#include "openmessaging/errors.hpp"
#include "openmessaging/message.hpp"

namespace oms {

enum class ServiceState { initialized, starting, started, stopping, stopped };

/// The limits of a call that waits.
struct Wait {
    /// Unset: the access point's operation timeout; for a receive, no limit.
    std::optional<Duration> timeout{};
    /// Ends the call with `Cancelled`.
    std::stop_token stop{};
};

/// Hooks around each send or each listener call. They run in the order of adding before it, and in reverse after it.
/// An exception before refuses the send or nacks the message; one after is logged. `attributes` last for one message.
struct ProducerInterceptor {
    virtual ~ProducerInterceptor() = default;
    virtual void pre_send(Message& /*message*/, KeyValue& /*attributes*/) {}
    virtual void post_send(const Message& /*message*/, KeyValue& /*attributes*/) {}
    virtual void on_error(const Message& /*message*/, KeyValue& /*attributes*/, const std::exception_ptr& /*error*/) {}
};

/// As `ProducerInterceptor`, for consumers.
struct ConsumerInterceptor {
    virtual ~ConsumerInterceptor() = default;
    virtual void pre_receive(Message& /*message*/, KeyValue& /*attributes*/) {}
    virtual void post_receive(const Message& /*message*/, KeyValue& /*attributes*/) {}
    virtual void on_error(const Message& /*message*/, KeyValue& /*attributes*/, const std::exception_ptr& /*error*/) {}
};

}  // namespace oms
