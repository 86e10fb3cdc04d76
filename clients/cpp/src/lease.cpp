#include "lease.hpp"

#include <future>

#include "batch.hpp"
#include "failures.hpp"
#include "names.hpp"

namespace oms::detail {
namespace {

constexpr std::size_t max_reason_bytes = 1024;

std::int64_t offset_in_lease(const Message& message) { return message.offset().value_or(-1); }

bool is_at_most_once(const Message& message) { return message.header().qos == 1; }

/// Bounded, so that no deadline makes renewal spin or a time overflow.
Duration lease_length(std::int64_t deadline_ms, std::int64_t now) {
    const double left = static_cast<double>(deadline_ms) - static_cast<double>(now);
    return Duration{static_cast<std::int64_t>(std::clamp(left, 50.0, 1e12))};
}

[[noreturn]] void fail_as_settled(std::int64_t offset) {
    fail(Code::bad_parameter, "the message at offset " + std::to_string(offset) + " is already settled",
         "Settle each delivery once.", "receipt");
}

/// Acknowledges durably; false if that may have failed. A commit without sends is answered for these messages alone,
/// whereas a flush would take the report of the application's late acknowledgements.
bool acknowledge_now(const Claim& claim) {
    const Source& source = claim.lease->source();
    try {
        auto answer = std::make_shared<std::promise<std::exception_ptr>>();
        auto answered = answer->get_future();
        source.client->send(
            {}, {{source.subscription, claim.lease->id(), claim.offsets}}, false, source.client->deadline().at,
            [answer = std::move(answer)](const std::exception_ptr& error, const std::vector<wire::Placement>&) {
                answer->set_value(error);
            });
        if (const auto error = answered.get()) std::rethrow_exception(error);
    } catch (const std::exception& error) {
        source.client->log(LogLevel::warning, "dropped messages with qos 1 of " + source.queue + ": " + error.what());
        return false;
    }
    claim.lease->mark_acknowledged(claim.offsets);
    return true;
}

}  // namespace

wire::Step Verdict::step(std::int64_t lease_id, std::optional<std::vector<std::int64_t>> offsets) const {
    wire::Step made;
    made.verb = verb;
    made.lease_id = lease_id;
    made.offsets = std::move(offsets);
    if (delay) made.seconds = std::chrono::duration<double>(*delay).count();
    if (!reason.empty()) made.reason = storable(reason, max_reason_bytes);
    return made;
}

Lease::Lease(std::shared_ptr<const Source> source, const wire::Delivery& delivery, std::int64_t begun)
    : source_(std::move(source)),
      id_(delivery.lease_id),
      begun_(begun == 1 && delivery.attempt > 1 ? 2 : begun),
      length_(lease_length(delivery.deadline_ms, source_->client->server_ms())),
      deadline_ms_(delivery.deadline_ms),
      ends_(from_now(length_)),
      asked_(ends_) {}

void Lease::hold(std::span<const Message> messages) {
    const std::size_t before = offsets_.size();
    offsets_.resize(before + messages.size());
    const auto added = offsets_.begin() + static_cast<std::ptrdiff_t>(before);
    std::transform(messages.begin(), messages.end(), added, offset_in_lease);
    if (std::adjacent_find(before == 0 ? added : added - 1, offsets_.end(), std::greater_equal<>{}) != offsets_.end()) {
        std::sort(offsets_.begin(), offsets_.end());
        if (std::adjacent_find(offsets_.begin(), offsets_.end()) != offsets_.end()) {
            fail(Code::storage_service_error, "the server delivered an offset twice under one lease",
                 "Check the server.");
        }
    }
    marks_.resize(offsets_.size(), Mark::open);
    open_ = held_ = offsets_.size();
}

void Lease::let_go(std::size_t count) {
    const std::lock_guard lock(mutex_);
    held_ -= std::min(held_, count);
}

bool Lease::has_run_out() const {
    const std::lock_guard lock(mutex_);
    return Clock::now() >= ends_;
}

std::size_t Lease::place_of(std::int64_t offset) const noexcept {
    if (offsets_.empty()) return 0;
    const auto guess = static_cast<std::uint64_t>(offset) - static_cast<std::uint64_t>(offsets_.front());
    if (guess < offsets_.size() && offsets_[guess] == offset) return guess;
    const auto found = std::lower_bound(offsets_.begin(), offsets_.end(), offset);
    if (found == offsets_.end() || *found != offset) return offsets_.size();
    return static_cast<std::size_t>(found - offsets_.begin());
}

void Lease::send(const Source& via, const Verdict& verdict, std::span<const std::int64_t> offsets, bool strict) {
    const Mark mark = verdict.verb == wire::verb::ack ? Mark::acknowledged : Mark::returned;
    std::vector<std::int64_t> fresh;
    fresh.reserve(offsets.size());
    // The step is queued under the lock, so that one for "all that is left" cannot overtake another thread's.
    const std::lock_guard lock(mutex_);
    try {
        for (const std::int64_t offset : offsets) {
            const std::size_t place = place_of(offset);
            const Mark had = place < marks_.size() ? marks_[place] : Mark::returned;
            if (had == Mark::open) {
                marks_[place] = mark;
                fresh.push_back(offset);
            } else if (strict && (had != Mark::acknowledged || mark != Mark::acknowledged)) {
                fail_as_settled(offset);
            }
        }
        if (fresh.empty()) return;
        auto step = fresh.size() == open_ ? verdict.step(id_, std::nullopt) : verdict.step(id_, fresh);
        via.client->settle(via.subscription, std::move(step), {deadline_ms_});
    } catch (...) {
        for (const std::int64_t offset : fresh) marks_[place_of(offset)] = Mark::open;
        throw;
    }
    open_ -= fresh.size();
}

void Lease::settle(const Source& via, const Verdict& verdict, std::span<const std::int64_t> offsets) {
    send(via, verdict, offsets, true);
}

void Lease::settle_rest(const Verdict& verdict, std::span<const std::int64_t> offsets) noexcept {
    try {
        send(*source_, verdict, offsets, false);
    } catch (const std::exception&) {
        return;  // The server delivers them again.
    }
}

void Lease::check_unsettled(std::span<const std::int64_t> offsets) const {
    const std::lock_guard lock(mutex_);
    for (const std::int64_t offset : offsets) {
        const std::size_t place = place_of(offset);
        if (place == marks_.size() || marks_[place] != Mark::open) fail_as_settled(offset);
    }
}

void Lease::mark_acknowledged(std::span<const std::int64_t> offsets) noexcept {
    const std::lock_guard lock(mutex_);
    for (const std::int64_t offset : offsets) {
        const std::size_t place = place_of(offset);
        if (place == marks_.size() || marks_[place] != Mark::open) continue;
        marks_[place] = Mark::acknowledged;
        --open_;
    }
}

void Lease::abandon() {
    const std::lock_guard lock(mutex_);
    std::replace(marks_.begin(), marks_.end(), Mark::open, Mark::returned);
    open_ = 0;
    ends_ = asked_ = Clock::now();
}

void Lease::mark_lost() {
    const std::lock_guard lock(mutex_);
    ends_ = asked_ = Clock::now();
}

void Lease::add_to(HeldLeases& held) const {
    const std::lock_guard lock(mutex_);
    const auto unsettled = std::find(marks_.begin(), marks_.end(), Mark::open);
    if (unsettled == marks_.end()) return;
    held.ids.push_back(id_);

    const std::int64_t first = offsets_[static_cast<std::size_t>(unsettled - marks_.begin())];
    if (first <= last_started_) held.started.emplace_back(id_, first, last_started_ + 1);
}

void Lease::send_extension(const Source& via, Duration length) {
    length = std::min<Duration>(length, Duration{1'000'000'000'000});
    const auto ends = from_now(length);
    const auto applied = [weak = weak_from_this(), ends, deadline_ms = via.client->server_ms() + length.count()] {
        const auto self = weak.lock();
        if (!self) return;
        const std::lock_guard lock(self->mutex_);
        self->deadline_ms_ = deadline_ms;
        // Once it has run out, messages may have been dropped, and the rest must not overtake them.
        if (Clock::now() < self->ends_) self->ends_ = ends;
    };
    const Verdict verdict{wire::verb::extend, length};
    via.client->settle(via.subscription, verdict.step(id_, std::nullopt), {deadline_ms_, applied});
    if (Clock::now() >= asked_) return;  // The server will refuse it.
    asked_ = ends;
    ends_ = std::min(ends_, ends);
}

void Lease::extend(const Source& via, Duration length) {
    const std::lock_guard lock(mutex_);
    send_extension(via, length);
}

std::optional<Clock::time_point> Lease::renew() {
    const std::lock_guard lock(mutex_);
    const auto now = Clock::now();
    if (held_ == 0 || open_ == 0 || now >= asked_) return std::nullopt;
    // A little early is fine, and lets leases of about one age share a wake-up.
    if (asked_ - now <= length_ * 3 / 4) send_extension(*source_, length_);
    return asked_ - length_ * 2 / 3;
}

void Lease::report_started(std::int64_t last) {
    if (begun_ == 0) return;
    std::unique_lock lock(mutex_);
    while (first_open_ < marks_.size() && marks_[first_open_] != Mark::open) ++first_open_;
    if (first_open_ == marks_.size() || last <= last_started_ || last < offsets_[first_open_]) return;
    if (last == std::numeric_limits<std::int64_t>::max()) return;
    last_started_ = last;
    const std::int64_t first = offsets_[first_open_];
    lock.unlock();
    try {
        source_->client->started(id_, first, last + 1, begun_ != 1);
    } catch (const RuntimeException&) {
        return;  // The access point has closed; the report only refines delivery counts.
    }
}

std::vector<Message> Leases::admit(const wire::Delivered& delivered, std::exception_ptr& error) {
    struct Arrival {
        std::shared_ptr<Lease> lease;
        std::string damage;
        bool empty = true;
    };
    std::map<std::int64_t, Arrival> arrivals;
    std::vector<Message> messages;
    for (const wire::Delivery& delivery : delivered.deliveries) {
        Arrival& arrival = arrivals[delivery.lease_id];
        if (!arrival.lease) arrival.lease = std::make_shared<Lease>(source_, delivery, delivered.begun);
        const std::size_t before = messages.size();
        try {
            decode_delivery(delivery, arrival.lease, messages);
            arrival.lease->hold(std::span{messages}.subspan(before));
            arrival.empty = arrival.empty && messages.size() == before;
        } catch (const std::exception& damage) {
            error = std::current_exception();
            arrival.damage = damage.what();
        }
    }
    for (const auto& [id, arrival] : arrivals) {
        if (arrival.damage.empty() && !arrival.empty) {
            keep(arrival.lease);
            continue;
        }
        // A lease of removed records alone has nothing to handle.
        const Verdict verdict{arrival.damage.empty() ? wire::verb::ack : wire::verb::nack, {}, arrival.damage};
        const Lease* const lease = arrival.lease.get();
        std::erase_if(messages, [lease](const Message& message) { return lease_of(message).get() == lease; });
        source_->client->settle(source_->subscription, verdict.step(id, std::nullopt), {});
    }
    return messages;
}

std::shared_ptr<Lease> Leases::find(std::int64_t id) const {
    const std::lock_guard lock(mutex_);
    const auto found = leases_.find(id);
    return found == leases_.end() ? nullptr : found->second.lock();
}

HeldLeases Leases::held() const {
    const std::lock_guard lock(mutex_);
    HeldLeases found;
    for (const auto& [id, weak] : leases_) {
        if (const auto lease = weak.lock()) lease->add_to(found);
    }
    return found;
}

void Leases::on_lost(std::int64_t lease_id) {
    if (const auto lease = find(lease_id)) lease->mark_lost();
}

void Leases::keep(const std::shared_ptr<Lease>& lease) {
    const std::lock_guard lock(mutex_);
    if (leases_.size() >= prune_at_) {
        std::erase_if(leases_, [](const auto& entry) { return entry.second.expired(); });
        prune_at_ = 2 * leases_.size() + 64;
    }
    // A group that began anew may use an id again, and the old lease must not settle the new one's messages.
    if (const auto old = std::exchange(leases_[lease->id()], lease).lock()) old->abandon();
    if (const auto due = lease->renew()) renew_at(*due);
}

void Leases::renew_at(Clock::time_point time) {
    if (time >= timer_) return;
    timer_ = time;
    source_->client->after(time - Clock::now(), [weak = weak_from_this()] {
        if (const auto self = weak.lock()) self->renew_all();
    });
}

void Leases::renew_all() {
    const std::lock_guard lock(mutex_);
    timer_ = no_deadline;
    auto next = timer_;
    try {
        for (const auto& [id, weak] : leases_) {
            if (const auto lease = weak.lock()) next = std::min(next, lease->renew().value_or(next));
        }
        renew_at(next);
    } catch (const RuntimeException&) {
        return;  // The subscription has ended.
    }
}

std::vector<Claim> claims_of(std::span<const Message> messages) {
    std::vector<Claim> claims;
    for (const Message& message : messages) {
        const auto& lease = lease_of(message);
        if (!lease) {
            fail(Code::bad_parameter, "the message was not received from a group, so it has no receipt",
                 "Settle only messages that a consumer has received.", "receipt");
        }
        if (claims.empty() || claims.back().lease != lease) {
            claims.push_back({lease, {}});
            if (claims.size() == 1) claims.back().offsets.reserve(messages.size());
        }
        claims.back().offsets.push_back(offset_in_lease(message));
    }
    return claims;
}

void release(std::span<const Message> messages) {
    for (const Claim& claim : claims_of(messages)) {
        claim.lease->settle_rest({wire::verb::release}, claim.offsets);
        claim.lease->let_go(claim.offsets.size());
    }
}

void hand_over(std::vector<Message>& messages, std::span<const Claim> claims) {
    std::size_t next = 0;
    std::size_t kept = 0;
    for (const Claim& claim : claims) {
        const auto run = std::span{messages}.subspan(next, claim.offsets.size());
        next += run.size();
        if (claim.lease->has_run_out()) {
            // The server may still keep the lease, since it does not count its own downtime.
            claim.lease->settle_rest({wire::verb::release}, claim.offsets);
            continue;
        }
        Claim once{claim.lease, {}};
        for (const Message& message : run) {
            if (is_at_most_once(message)) once.offsets.push_back(offset_in_lease(message));
        }
        const bool whole = once.offsets.empty() || acknowledge_now(once);
        claim.lease->report_started(claim.offsets.back());
        for (Message& message : run) {
            if (!whole && is_at_most_once(message)) continue;
            if (&messages[kept] != &message) messages[kept] = std::move(message);
            ++kept;
        }
    }
    messages.resize(kept);
}

std::vector<Settlement> settlements_of(std::span<const Message> messages) {
    std::vector<Settlement> settlements;
    std::size_t next = 0;
    for (const Claim& claim : claims_of(messages)) {
        std::vector<std::int64_t> offsets;
        for (const std::int64_t offset : claim.offsets) {
            if (!is_at_most_once(messages[next++])) offsets.push_back(offset);
        }
        if (offsets.empty()) continue;
        claim.lease->check_unsettled(offsets);
        settlements.push_back({claim.lease->source().subscription, claim.lease->id(), std::move(offsets)});
    }
    return settlements;
}

void mark_acknowledged(std::span<const Message> messages) noexcept {
    for (const Message& message : messages) {
        const std::int64_t offset = offset_in_lease(message);
        if (const auto& lease = lease_of(message)) lease->mark_acknowledged({&offset, 1});
    }
}

}  // namespace oms::detail
