// The pull consumer.
#include "batch.hpp"
#include "failures.hpp"
#include "group_member.hpp"
#include "names.hpp"

namespace oms {

using namespace detail;

struct PullConsumer::State final : GroupMember {
    State(const AccessPoint& access_point, const PullOptions& options)
        : GroupMember(access_point, options.group), prefetch_(options.prefetch) {}

    std::vector<Message> receive(std::size_t count, const Wait& wait) {
        require_some(count, "max_messages");
        const auto ends = wait.timeout ? from_now(*wait.timeout) : from_now(Duration::max());
        const std::stop_callback wake(wait.stop, [this] {
            const Lock lock(mutex_);
            changed_.notify_all();
        });
        Lock lock(mutex_);
        require_started();
        for (const std::uint64_t run = run_;; lock.lock()) {
            std::vector<Message> messages = next(lock, run, count, {ends, wait.stop});
            if (messages.empty()) return messages;
            const auto chain = interceptors_;
            lock.unlock();
            const auto claims = claims_of(messages);
            for (const Claim& claim : claims) claim.lease->let_go(claim.offsets.size());
            hand_over(messages, claims);
            if (!chain->empty()) messages = intercepted(*chain, std::move(messages));
            if (!messages.empty() || Clock::now() >= ends) return messages;
        }
    }

    std::vector<Message> read(std::string_view queue, int partition, std::int64_t offset, std::size_t count,
                              Duration timeout) {
        require_some(count, "max_messages");
        {
            const Lock lock(mutex_);
            require_started();
        }
        timeout = std::clamp<Duration>(timeout, Duration::zero(), std::chrono::hours{24 * 366});
        Deadline deadline = client_->deadline();
        if (deadline.at < no_deadline - timeout) deadline.at += timeout;
        const wire::op::Read operation{full_name(queue, client_->current_namespace()), partition, offset,
                                       static_cast<std::int64_t>(std::min<std::size_t>(count, 1 << 20)),
                                       std::chrono::duration<double>(timeout).count()};
        std::vector<Message> messages;
        for (const auto& delivery : client_->call(operation, deadline)) decode_delivery(delivery, nullptr, messages);
        return messages;
    }

    void settle(std::span<const Message> messages, const Verdict& verdict) {
        for (const Claim& claim : claims_of(messages)) {
            claim.lease->settle(*binding_for(*claim.lease)->source, verdict, claim.offsets);
        }
    }

    /// Settles a message or, with the verb `extend`, extends its lease.
    void settle(Receipt receipt, const Verdict& verdict) {
        Claim claim;
        std::shared_ptr<Binding> binding;
        if (receipt.message != nullptr) {
            claim = std::move(claims_of({receipt.message, 1})[0]);
            binding = binding_for(*claim.lease);
        } else {
            const ParsedReceipt parsed = parse_receipt(receipt.text);
            binding = binding_for(parsed.queue);
            claim = {binding->leases->find(parsed.lease_id), {parsed.offset}};
            if (!claim.lease) {
                return client_->settle(binding->source->subscription, verdict.step(parsed.lease_id, claim.offsets), {});
            }
        }
        if (verdict.verb != wire::verb::extend) return claim.lease->settle(*binding->source, verdict, claim.offsets);
        claim.lease->check_unsettled(claim.offsets);
        claim.lease->extend(*binding->source, verdict.delay.value_or(group_.invisible_time));
    }

private:
    /// The time after its timeout for which a receive waits for the answer to its fetch.
    static constexpr Duration answer_time{1'000};
    /// The work that is fetched ahead, in the time that the application takes for it.
    static constexpr std::chrono::duration<double> time_ahead{0.1};

    static void require_some(std::size_t count, const std::string& field) {
        if (count == 0) fail(Code::bad_parameter, field + " is 0", "Give 1 or more.", field);
    }

    /// The size of the fetch that begins now, for a call that asks for `count` messages.
    std::size_t fetch_size(Binding& binding, std::size_t count) const {
        if (const std::size_t handled = std::exchange(binding.brought, 0)) {
            const auto taken = std::max(Clock::now() - binding.brought_at, Clock::duration{1});
            const auto in_time = static_cast<std::size_t>(static_cast<double>(handled) * (time_ahead / taken));
            binding.paced = std::min({prefetch_, in_time, std::max(binding.paced, 2 * handled)});
        }
        return std::min<std::size_t>(std::max(binding.paced, count), 1 << 20);
    }

    void prepare(Binding& binding) override {
        binding.first_left = prefetch_;
        warn_of_ignored_settings(*binding.source);
    }

    void advance() override { changed_.notify_all(); }

    void fetched(Lock& lock, const std::shared_ptr<Binding>& binding, std::vector<Message> messages,
                 const std::exception_ptr& error) override {
        binding->brought += messages.size();
        if (!messages.empty()) binding->brought_at = Clock::now();
        binding->backlog.append(std::move(messages));
        // An outage that nobody waited through is no failure of a later receive; damage is.
        if (error && (waiting_ > 0 || is_damage(error))) error_ = error;
        lock.unlock();
        changed_.notify_all();
    }

    static bool is_damage(const std::exception_ptr& error) {
        try {
            std::rethrow_exception(error);
        } catch (const RuntimeException& known) {
            return known.code() == Code::storage_service_error;
        } catch (...) {
            return true;
        }
    }

    void drain(Lock& lock, const Binding* only, std::optional<Clock::time_point> deadline) override {
        if (only == nullptr) error_ = nullptr;
        if (client_->in_own_thread()) return;
        changed_.wait_until(lock, deadline.value_or(from_now(Duration::max())), [&] { return has_left(only); });
    }

    /// Takes from the backlogs in turn.
    std::vector<Message> take(std::size_t count) {
        for (std::size_t tried = 0; tried < bindings_.size(); ++tried) {
            Backlog& backlog = bindings_[turn_++ % bindings_.size()]->backlog;
            if (backlog.size() > 0) return backlog.take(count);
        }
        return {};
    }

    /// Waits for messages, and fetches them. None at the deadline, or if the run has ended.
    std::vector<Message> next(Lock& lock, std::uint64_t run, std::size_t count, const Deadline& deadline) {
        for (bool first = true; state_ == ServiceState::started && run == run_; first = false) {
            if (deadline.stop.stop_requested()) {
                if (waiting_ == 0) {
                    for (const auto& binding : bindings_) withdraw_fetch(*binding);
                }
                throw Cancelled();
            }
            if (error_) std::rethrow_exception(std::exchange(error_, nullptr));
            if (auto messages = take(count); !messages.empty()) return messages;
            if (first) require_able_to_wait();
            const auto now = Clock::now();
            const bool late = now >= deadline.at;
            bool answer_due = false;
            for (const auto& binding : bindings_) {
                if (!binding->fetch && (first || !late)) fetch(binding, fetch_size(*binding, count), deadline.at);
                answer_due = answer_due || (binding->fetch && binding->fetch_ends <= deadline.at);
            }
            // The server ends the wait, so that no messages are on their way to a receiver that has left.
            if (late && (!answer_due || now >= deadline.at + answer_time)) break;
            ++waiting_;
            changed_.wait_until(lock, late ? deadline.at + answer_time : deadline.at);
            --waiting_;
        }
        return {};
    }

    void require_able_to_wait() const {
        if (bindings_.empty()) fail(Code::bad_parameter, "no queue is bound", "Call bind_queue().", "queue");
        if (client_->in_own_thread()) {
            fail(Code::bad_parameter, "a receive cannot wait in the connection's thread", "Call it outside callbacks.");
        }
    }

    std::vector<Message> intercepted(const ConsumerInterceptors& chain, std::vector<Message> messages) const {
        std::vector<Message> passed;
        for (Message& message : messages) {
            Interception interception(*client_, chain);
            if (!interception.before(message)) continue;
            interception.after(message, nullptr);
            passed.push_back(std::move(message));
        }
        return passed;
    }

    std::shared_ptr<Binding> binding_for(const std::string& queue) const {
        const Lock lock(mutex_);
        require_started();
        if (auto binding = binding_of(queue)) return binding;
        fail(Code::bad_parameter, "the receipt is of " + queue + ", which this consumer has not bound",
             "Settle it with a consumer of that queue and group.", "receipt");
    }

    std::shared_ptr<Binding> binding_for(const Lease& lease) const {
        auto binding = binding_for(lease.source().queue);
        if (binding->source->group == lease.source().group) return binding;
        fail(Code::bad_parameter, "the receipt is of the group " + lease.source().group + ", not of this consumer's",
             "Settle it with a consumer of that queue and group.", "receipt");
    }

    const std::size_t prefetch_;
    std::size_t waiting_ = 0, turn_ = 0;
    std::exception_ptr error_;
};

PullConsumer::PullConsumer(AccessPoint& access_point,
                           PullOptions options)  // NOLINT(performance-unnecessary-value-param)
    : state_(std::make_shared<State>(access_point, options)) {
    state_->attach();
    for (const std::string& queue : options.queues) state_->bind(queue);
    if (options.auto_start) state_->start();
}

PullConsumer::PullConsumer(PullConsumer&&) noexcept = default;

PullConsumer& PullConsumer::operator=(PullConsumer&& other) noexcept {
    if (const auto old = std::exchange(state_, std::exchange(other.state_, nullptr))) old->stop();
    return *this;
}

PullConsumer::~PullConsumer() {
    if (state_) state_->stop();
}

void PullConsumer::start() { consumer_state(state_)->start(); }
void PullConsumer::stop() { consumer_state(state_)->stop(); }
ServiceState PullConsumer::current_state() const { return consumer_state(state_)->state(); }
void PullConsumer::bind_queue(std::string_view queue) { consumer_state(state_)->bind(queue); }
void PullConsumer::unbind_queue(std::string_view queue) { consumer_state(state_)->unbind(queue); }
std::vector<std::string> PullConsumer::bind_queues() const { return consumer_state(state_)->bound(); }

std::optional<Message> PullConsumer::receive(const Wait& wait) {
    auto messages = consumer_state(state_)->receive(1, wait);
    if (messages.empty()) return std::nullopt;
    return std::move(messages.front());
}

std::vector<Message> PullConsumer::batch_receive(std::size_t max_messages, const Wait& wait) {
    return consumer_state(state_)->receive(max_messages, wait);
}

std::vector<Message> PullConsumer::receive_from(std::string_view queue, int partition, std::int64_t offset,
                                                std::size_t max_messages, Duration timeout) {
    return consumer_state(state_)->read(queue, partition, offset, max_messages, timeout);
}

void PullConsumer::ack(Receipt receipt) { consumer_state(state_)->settle(receipt, {}); }
void PullConsumer::ack(std::span<const Message> messages) { consumer_state(state_)->settle(messages, {}); }

void PullConsumer::nack(Receipt receipt, std::optional<Duration> delay, std::string_view reason) {
    consumer_state(state_)->settle(receipt, nack_verdict(delay, reason));
}

void PullConsumer::reject(Receipt receipt, std::string_view reason) {
    consumer_state(state_)->settle(receipt, {wire::verb::reject, {}, reason});
}

void PullConsumer::extend(Receipt receipt, Duration invisible_time) {
    if (invisible_time <= Duration::zero()) {
        fail(Code::bad_parameter, "the invisible time must be above 0", "To give a message back, nack it.",
             "invisible_time");
    }
    consumer_state(state_)->settle(receipt, {wire::verb::extend, invisible_time});
}

void PullConsumer::flush(const Wait& wait) { consumer_state(state_)->flush(wait); }

void PullConsumer::add_interceptor(std::shared_ptr<ConsumerInterceptor> interceptor) {
    consumer_state(state_)->add_interceptor(std::move(interceptor));
}

void PullConsumer::remove_interceptor(const std::shared_ptr<ConsumerInterceptor>& interceptor) {
    consumer_state(state_)->remove_interceptor(interceptor);
}

}  // namespace oms
