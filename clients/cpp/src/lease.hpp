// The unsettled messages of a lease, and the renewal of leases.
#pragma once

#include <algorithm>
#include <mutex>
#include <utility>

#include "client.hpp"

namespace oms::detail {

/// The time after a duration that may be negative or absurdly long.
inline Clock::time_point from_now(Duration duration) {
    return Clock::now() + std::clamp<Duration>(duration, Duration::zero(), std::chrono::hours{24 * 366 * 100});
}

/// A subscription with the names that it was made for.
struct Source {
    std::shared_ptr<Client> client;
    std::shared_ptr<Subscription> subscription;
    std::string queue, group;
};

/// A way to settle messages.
struct Verdict {
    std::int64_t verb = wire::verb::ack;
    std::optional<Duration> delay{};
    std::string_view reason{};

    [[nodiscard]] wire::Step step(std::int64_t lease_id, std::optional<std::vector<std::int64_t>> offsets) const;
};

/// The messages that were delivered under one lease id. Thread-safe, once `hold` has been called for all.
class Lease : public std::enable_shared_from_this<Lease> {
public:
    Lease(std::shared_ptr<const Source> source, const wire::Delivery& delivery, std::int64_t begun);

    [[nodiscard]] const Source& source() const noexcept { return *source_; }
    [[nodiscard]] std::int64_t id() const noexcept { return id_; }
    /// Adds messages, for whose sake the lease is renewed until `let_go`. Throws 1501 for an offset that it has.
    void hold(std::span<const Message> messages);
    void let_go(std::size_t count);
    [[nodiscard]] bool has_run_out() const;

    /// Settles through any subscription of the group. Throws 1418 if one was settled in another way.
    void settle(const Source& via, const Verdict& verdict, std::span<const std::int64_t> offsets);
    /// Settles those that are unsettled, unless the subscription has ended.
    void settle_rest(const Verdict& verdict, std::span<const std::int64_t> offsets) noexcept;
    /// Throws 1418 if one is settled.
    void check_unsettled(std::span<const std::int64_t> offsets) const;
    void mark_acknowledged(std::span<const std::int64_t> offsets) noexcept;
    /// Gives up all messages, without telling the server.
    void abandon();
    /// Notes that it has ended on the server, so that it is not renewed and no more of it is handed out.
    void mark_lost();
    /// Adds it to what a reconnect reports, unless all its messages are settled.
    void add_to(HeldLeases& held) const;

    void extend(const Source& via, Duration length);
    /// Extends it if that is due. Returns the time to call again; none if nothing is held.
    std::optional<Clock::time_point> renew();
    /// Tells the server that the application gets the messages up to an offset.
    void report_started(std::int64_t last);

private:
    enum class Mark : std::uint8_t { open, acknowledged, returned };

    /// The index of an offset in `offsets_`, or its size.
    [[nodiscard]] std::size_t place_of(std::int64_t offset) const noexcept;
    void send(const Source& via, const Verdict& verdict, std::span<const std::int64_t> offsets, bool strict);
    void send_extension(const Source& via, Duration length);

    const std::shared_ptr<const Source> source_;
    const std::int64_t id_, begun_;
    const Duration length_;
    mutable std::mutex mutex_;
    std::int64_t deadline_ms_;
    /// The end that the server has confirmed, and the one that was last asked for.
    Clock::time_point ends_, asked_;
    // Marks go by message, not by offset: filters and compaction leave gaps of any size.
    std::vector<std::int64_t> offsets_;
    std::vector<Mark> marks_;
    std::size_t open_ = 0, held_ = 0, first_open_ = 0;
    std::int64_t last_started_ = -1;
};

/// The leases of a subscription, which it renews with one timer.
class Leases final : public LeaseHolder, public std::enable_shared_from_this<Leases> {
public:
    explicit Leases(std::shared_ptr<const Source> source) : source_(std::move(source)) {}

    /// Decodes deliveries into held messages. A lease with a damaged batch is nacked, and sets `error`.
    std::vector<Message> admit(const wire::Delivered& delivered, std::exception_ptr& error);
    /// Null if no message of that lease is left in this process.
    [[nodiscard]] std::shared_ptr<Lease> find(std::int64_t id) const;

    [[nodiscard]] HeldLeases held() const override;
    void on_lost(std::int64_t lease_id) override;

private:
    void keep(const std::shared_ptr<Lease>& lease);
    void renew_at(Clock::time_point time);
    void renew_all();

    const std::shared_ptr<const Source> source_;
    mutable std::mutex mutex_;
    std::map<std::int64_t, std::weak_ptr<Lease>> leases_;
    std::size_t prune_at_ = 0;
    Clock::time_point timer_ = no_deadline;
};

/// Some messages of one lease.
struct Claim {
    std::shared_ptr<Lease> lease;
    std::vector<std::int64_t> offsets;
};

/// A claim for each run of messages with one lease. Throws 1418 for a message without a lease.
std::vector<Claim> claims_of(std::span<const Message> messages);
/// Gives back held messages that the application never got.
void release(std::span<const Message> messages);
/// Prepares messages for the application, and may wait for the server: releases those whose lease has run out,
/// acknowledges those with `qos` 1, and reports the start. `claims` are theirs.
void hand_over(std::vector<Message>& messages, std::span<const Claim> claims);

/// The acknowledgements of received messages for a transaction; those with `qos` 1 need none.
/// Throws 1418 for a message that was not received under a lease, or is settled.
std::vector<Settlement> settlements_of(std::span<const Message> messages);
/// Records that a transaction has acknowledged messages.
void mark_acknowledged(std::span<const Message> messages) noexcept;

}  // namespace oms::detail
