// The state that a producer shares with its transactions.
#pragma once

#include <thread>

#include "outbox.hpp"
#include "own_transactions.hpp"
#include "send_failures.hpp"
#include "task_routes.hpp"

namespace oms {
namespace detail {

/// The interceptors of a producer at one moment; null for none.
using SendHooks = std::shared_ptr<const std::vector<std::shared_ptr<ProducerInterceptor>>>;

/// The passage of messages through interceptors, which work on copies.
class SendInterception {
public:
    SendInterception(std::shared_ptr<Client> client, SendHooks hooks, std::span<const Message> messages);
    /// Runs the hooks before a send, and returns the messages as they left them.
    std::span<const Message> before();
    /// Runs the hooks after a send or a failure, for those interceptors that `before` has passed.
    void after(const std::exception_ptr& error) noexcept;

private:
    std::shared_ptr<Client> client_;
    SendHooks hooks_;
    std::vector<Message> messages_;
    std::vector<KeyValue> attributes_;
    std::size_t passed_ = 0;
};

/// Shows the prepared messages in doubt to the listener of `options`, until it is asked to stop.
void answer_checks(const std::shared_ptr<Client>& client, const ProducerOptions& options, OwnTransactions& own,
                   const std::stop_token& stop);

}  // namespace detail

struct Producer::State final : detail::Member {
    State(std::shared_ptr<detail::Client> connection, ProducerOptions given);

    void start();
    void shut_down(detail::Clock::time_point deadline) noexcept override;

    /// What a send works with.
    struct Running {
        std::shared_ptr<detail::Outbox> outbox;
        detail::SendHooks hooks;
    };
    /// Throws 1503 unless the producer is started.
    Running running();
    /// The limits of a call that waits. Throws 1418 in the connection's thread.
    [[nodiscard]] detail::Deadline deadline(const Wait& wait) const;
    /// Throws for messages that must not be sent. With `unique`, they are stored once.
    void check(std::span<const Message> messages, bool unique) const;
    std::vector<SendResult> send_list(std::span<const Message> messages, const Once* once,
                                      std::vector<detail::Settlement> settlements, const detail::Deadline& limits);
    /// Gives every outcome to `callback`, also a refusal.
    void send_async(const Message& message, Callback callback, Duration max_block);

    /// Calls `send` with the outbox and the messages, between the hooks.
    template <class Send>
    auto intercepted(std::span<const Message> messages, const Send& send) {
        const Running now = running();
        if (!now.hooks) return send(*now.outbox, messages);
        detail::SendInterception interception{client, now.hooks, messages};
        try {
            auto result = send(*now.outbox, interception.before());
            interception.after(nullptr);
            return result;
        } catch (...) {
            interception.after(std::current_exception());
            throw;
        }
    }

    const std::shared_ptr<detail::Client> client;
    const ProducerOptions options;
    const std::shared_ptr<detail::SendFailures> failures = std::make_shared<detail::SendFailures>(client);
    const std::shared_ptr<detail::OwnTransactions> own;
    mutable std::atomic<bool> warned_of_delay = false;
    std::atomic<bool> warned_of_encoding = false;
    detail::TaskRoutes task_routes;

    std::mutex mutex;
    std::condition_variable settled;
    ServiceState state = ServiceState::initialized;
    /// That of the last start.
    std::shared_ptr<detail::Outbox> outbox;
    detail::SendHooks hooks;
    std::jthread checker;
    /// Ends a start that is under way.
    std::stop_source starting;
};

}  // namespace oms
