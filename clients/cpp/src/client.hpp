// The state behind an access point: requests over a connection that is replaced when it breaks.
#pragma once

#include "clock.hpp"
#include "openmessaging/access_point.hpp"
#include "wire.hpp"

namespace oms::detail {

/// The end of a wait.
struct Deadline {
    Clock::time_point at = no_deadline;
    std::stop_token stop{};
};

/// A membership of a group. The client subscribes again on each connection, and fills in the number.
struct Subscription;

/// What is needed to read the server's answer to a step.
struct StepContext {
    /// That of its lease as far as the server has confirmed, which tells a repeated step from a late one.
    std::int64_t deadline_ms = 0;
    /// Called in the loop's thread if the server has applied the step.
    std::function<void()> applied{};
};

/// A lease's entry in STARTED: its id, the first offset in progress, and the one after the last.
using StartedRange = std::tuple<std::int64_t, std::int64_t, std::int64_t>;

/// The leases of a subscription that have unsettled messages, and the messages in progress.
struct HeldLeases {
    std::vector<std::int64_t> ids;
    std::vector<StartedRange> started;
};

/// A consumer's part in resuming leases. It is called in the connection's thread, after each reconnect.
struct LeaseHolder {
    virtual ~LeaseHolder() = default;
    [[nodiscard]] virtual HeldLeases held() const = 0;
    /// Takes one of those that has ended on the server.
    virtual void on_lost(std::int64_t lease_id) = 0;
};

/// The acknowledgement of messages in a transaction.
struct Settlement {
    std::shared_ptr<Subscription> subscription;
    std::int64_t lease_id = 0;
    std::vector<std::int64_t> offsets;
};

/// A producer, consumer or service, which is stopped before the access point closes.
struct Member {
    virtual ~Member() = default;
    /// Stops, waiting for the server until `deadline` at most.
    virtual void shut_down(Clock::time_point deadline) noexcept = 0;
};

/// All methods are thread-safe. Callbacks run once, in the connection's thread and under no lock, never inside the
/// call that was given them; they must not wait. A method that waits throws 1418 in that thread. After the access
/// point has closed, one that takes a callback throws 1503 and does not call it.
class Client {
public:
    using Done = std::function<void(std::exception_ptr, std::vector<wire::Placement>)>;
    using Fetched = std::function<void(std::exception_ptr, wire::Delivered)>;
    using Ticket = std::uint64_t;

    /// Throws 1503 for an access point that was moved from.
    static std::shared_ptr<Client> of(const AccessPoint& access_point);
    virtual ~Client() = default;

    /// A caller's limits, with the operation timeout as the default. Saturates instead of overflowing.
    [[nodiscard]] virtual Deadline deadline(const Wait& wait = {}) const = 0;
    [[nodiscard]] virtual std::string current_namespace() const = 0;
    virtual void switch_namespace(std::string name) = 0;
    /// `given` if it is not empty, else the text attribute, else `default`.
    [[nodiscard]] virtual std::string name_or_attribute(const std::string& given, const char* attribute) const = 0;
    [[nodiscard]] virtual const std::string& born_host() const = 0;
    [[nodiscard]] virtual std::size_t max_body_bytes() const = 0;
    /// Throws UnsupportException if the server lacks a capability.
    virtual void require(std::string_view capability) const = 0;
    /// An estimate of the server's clock.
    [[nodiscard]] virtual std::int64_t server_ms() const = 0;
    /// Null while there is a connection; else the 1503 of a request that was never written.
    [[nodiscard]] virtual std::exception_ptr outage() const = 0;
    [[nodiscard]] virtual bool in_own_thread() const = 0;
    virtual void log(LogLevel level, std::string_view text) const noexcept = 0;
    /// Registers a member; throws 1503 if the access point is closed.
    virtual void attach(std::weak_ptr<Member> member) = 0;
    /// Runs a function in the connection's thread after a time, unless the access point closes first.
    virtual void after(Clock::duration delay, std::function<void()> function) = 0;

    /// Performs an operation of `wire::op`, repeating it after a disconnect if that is allowed.
    template <class Operation>
    typename Operation::Result call(const Operation& operation, const Deadline& deadline) {
        return Operation::read(call(Operation::declared, operation.arguments(), deadline));
    }
    virtual wire::Blob call(const wire::Declared& declared, Bytes arguments, const Deadline& deadline) = 0;
    /// As `call`, without waiting. Calls are written in the order in which they were made.
    virtual void call_async(const wire::Declared& declared, Bytes arguments, Clock::time_point deadline,
                            std::function<void(std::exception_ptr, wire::Blob)> done) = 0;

    /// Stores items in the order of the calls, and resends them after a disconnect. Fails with 1413 if they exceed a
    /// frame, and at the deadline with 1503 or 1410. The batches are shared, not copied, and dropped before `done`.
    virtual void send(std::vector<wire::SendItem> items, std::vector<Settlement> settlements, bool asks,
                      Clock::time_point deadline, Done done) = 0;

    virtual std::shared_ptr<Subscription> subscribe(wire::SubscriptionSpec spec, const Deadline& deadline) = 0;
    /// Registers the holder of a subscription's leases. Without one, they are resumed, but nobody hears of a loss.
    virtual void set_holder(const std::shared_ptr<Subscription>& subscription, std::weak_ptr<LeaseHolder> holder) = 0;
    /// Leaves the group, waiting a few seconds at most for the answer. Call `flush` first.
    virtual void unsubscribe(const std::shared_ptr<Subscription>& subscription) noexcept = 0;
    /// Asks for messages. Gives none after `wait`, also during a short outage or if the server is silent.
    virtual Ticket fetch(const std::shared_ptr<Subscription>& subscription, std::size_t max_messages, Duration wait,
                         Fetched done) = 0;
    /// Withdraws a fetch. Its callback gets no messages, unless it was already due; later ones are released.
    virtual void cancel(Ticket fetch) noexcept = 0;
    /// Sends a step soon, merged with others, and again after a disconnect. Throws 1503 after `unsubscribe`.
    virtual void settle(const std::shared_ptr<Subscription>& subscription, wire::Step step, StepContext context) = 0;
    /// Reports messages in progress, after the steps so far. With `at_once` it waits, briefly, until that is written.
    virtual void started(std::int64_t lease_id, std::int64_t first, std::int64_t behind, bool at_once) = 0;
    /// Waits until the steps so far are durable. Throws 1418, once, for those that came too late.
    virtual void flush(const std::shared_ptr<Subscription>& subscription, const Deadline& deadline) = 0;
    virtual std::vector<wire::Refused> move(const std::shared_ptr<Subscription>& subscription, std::int64_t lease_id,
                                            std::vector<std::int64_t> offsets, const Deadline& deadline) = 0;

    /// Opens a mailbox that keeps its address across connections. `serves` is a service's queue and group.
    virtual std::string open_mailbox(std::optional<std::tuple<std::string, std::string>> serves,
                                     std::function<void(wire::RpcMessage)> take, const Deadline& deadline) = 0;
    virtual void close_mailbox(const std::string& address) noexcept = 0;
};

/// Random hexadecimal digits.
std::string random_hex(std::size_t digits);
/// The local wall clock.
std::int64_t now_ms();

}  // namespace oms::detail
