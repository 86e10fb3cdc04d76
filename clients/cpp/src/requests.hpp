// The kinds of requests: their bodies, and the meaning of their answers.
#pragma once

#include <mutex>

#include "client.hpp"
#include "link.hpp"

namespace oms::detail {

struct Subscription {
    // For the loop's thread.
    wire::SubscriptionSpec spec;
    std::int64_t number = 0;
    /// The reason why it has no number on this connection.
    std::exception_ptr gone;
    /// The first failure of a step that no flush has reported, and how many there are.
    std::exception_ptr refused;
    std::size_t refusals = 0;
    std::weak_ptr<LeaseHolder> holder;
    /// The highest lease id of the last delivery. Ids rise and fetches take turns, so no later lease has arrived.
    std::int64_t last_lease_id = 0;

    /// Guards the rest: the steps that no SETTLE has taken yet, with their contexts.
    std::mutex mutex;
    std::vector<wire::Step> steps;
    std::vector<StepContext> contexts;
    bool left = false;

    /// The number; throws if there is none.
    [[nodiscard]] std::int64_t current() const;
    void refuse(const std::exception_ptr& error);
    /// Forgets the failures so far, and returns one error for them.
    std::exception_ptr take_refusals();
};

struct CallRequest final : Request {
    CallRequest(const wire::Declared& operation, std::function<wire::Blob()> encode, Clock::time_point until);
    std::vector<wire::Blob> body(std::int64_t server_ms) override;
    void read(const Frame& answer, std::int64_t server_ms) override;
    [[nodiscard]] bool was_done(const wire::Refusal& refusal) const override;
    void finish(const std::exception_ptr& error) override;

    wire::Declared declared;
    /// Called for each attempt, since the numbers of subscriptions change.
    std::function<wire::Blob()> arguments;
    /// Looks at a result as it arrives, and throws if that is malformed.
    std::function<void(const wire::Blob&)> inspect;
    std::function<void(std::exception_ptr, wire::Blob)> done;
    wire::Blob value;
};

struct SendRequest final : Request {
    SendRequest() : Request(wire::FrameKind::send) {}
    std::vector<wire::Blob> body(std::int64_t server_ms) override;
    void read(const Frame& answer, std::int64_t server_ms) override;
    void finish(const std::exception_ptr& error) override;

    wire::Send send;
    std::vector<Settlement> settlements;
    std::int64_t since_ms = 0;
    Client::Done done;
    wire::Stored stored;
};

struct FetchRequest final : Request {
    FetchRequest() : Request(wire::FrameKind::fetch) {}
    std::vector<wire::Blob> body(std::int64_t server_ms) override;
    void read(const Frame& answer, std::int64_t server_ms) override;
    void finish(const std::exception_ptr& error) override;

    std::shared_ptr<Subscription> subscription;
    std::size_t max_messages = 0;
    Client::Fetched done;
    wire::Delivered delivered;
};

struct SettleRequest final : Request {
    explicit SettleRequest(std::shared_ptr<Subscription> owner);
    std::vector<wire::Blob> body(std::int64_t server_ms) override;
    void read(const Frame& answer, std::int64_t server_ms) override;
    void finish(const std::exception_ptr& error) override;

    std::shared_ptr<Subscription> subscription;
    wire::Settle settle;
    std::vector<StepContext> contexts;

private:
    void read_refusals(const Frame& answer, std::int64_t server_ms);
};

/// It has no answer, and is finished once it is written.
struct StartedRequest final : Request {
    StartedRequest() : Request(wire::FrameKind::started) { repeat = Repeat::never; }
    std::vector<wire::Blob> body(std::int64_t server_ms) override;
    void read(const Frame& /*answer*/, std::int64_t /*server_ms*/) override {}
    void finish(const std::exception_ptr& error) override;

    wire::Started started;
    std::function<void()> done;
};

}  // namespace oms::detail
