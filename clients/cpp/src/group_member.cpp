#include "group_member.hpp"

#include <sstream>

#include "failures.hpp"
#include "names.hpp"

namespace oms::detail {
namespace {

constexpr Duration longest_fetch{5'000};
// A server that keeps answering early with nothing is asked at this pace.
constexpr int max_hasty_answers = 16;
constexpr Duration hasty_pause{20};

GroupOptions checked_group(const Client& client, GroupOptions group) {
    group.name = client.name_or_attribute(group.name, "CONSUMER_ID");
    check_name(group.name, "group");
    if (group.invisible_time <= Duration::zero()) {
        fail(Code::bad_parameter, "invisible_time must be above 0", "Give the length of a lease.", "invisible_time");
    }
    return group;
}

GroupConfig config_of(const GroupOptions& group) {
    GroupConfig config{.start = group.start,
                       .order = group.order == Order::key ? "key" : "none",
                       .invisible_time = std::chrono::duration<double>(group.invisible_time).count(),
                       .backoff = group.backoff};
    if (!group.filter.empty()) config.filter = group.filter;
    return config;
}

/// The settings that a group has otherwise than was asked, as text; empty if there are none.
std::string differences(const GroupConfig& has, const GroupConfig& asked) {
    std::ostringstream text;
    const char* separator = "";
    const auto compare = [&](const char* name, const auto& theirs, const auto& ours) {
        if (theirs != ours) text << std::exchange(separator, "; ") << name << '=' << theirs << ", not " << ours;
    };
    compare("order", has.order, asked.order);
    compare("invisible_time", has.invisible_time, asked.invisible_time);
    compare("backoff.initial", has.backoff.initial, asked.backoff.initial);
    compare("backoff.factor", has.backoff.factor, asked.backoff.factor);
    compare("backoff.maximum", has.backoff.maximum, asked.backoff.maximum);
    compare("backoff.jitter", has.backoff.jitter, asked.backoff.jitter);
    compare("backoff.max_delivery", has.backoff.max_delivery, asked.backoff.max_delivery);
    return text.str();
}

}  // namespace

Verdict nack_verdict(std::optional<Duration> delay, std::string_view reason) {
    if (delay && (*delay < Duration::zero() || *delay > std::chrono::days{366})) {
        fail(Code::bad_parameter, "the delay is not from 0 to a year", "Give none for the group's back-off.", "delay");
    }
    return {wire::verb::nack, delay, reason};
}

void Backlog::append(std::vector<Message> messages) {
    if (size() == 0) {
        messages_ = std::move(messages);
    } else {
        messages_.erase(messages_.begin(), messages_.begin() + static_cast<std::ptrdiff_t>(head_));
        std::move(messages.begin(), messages.end(), std::back_inserter(messages_));
    }
    head_ = 0;
}

std::vector<Message> Backlog::take(std::size_t count) {
    if (head_ == 0 && count >= messages_.size()) return std::exchange(messages_, {});
    const auto taken = std::span{messages_}.subspan(head_, std::min(count, size()));
    head_ += taken.size();
    return {std::make_move_iterator(taken.begin()), std::make_move_iterator(taken.end())};
}

Message Backlog::take_at(std::size_t index) {
    const auto front = std::span{messages_}.subspan(head_++, index + 1);
    Message taken = std::move(front.back());
    std::move_backward(front.begin(), front.end() - 1, front.end());
    return taken;
}

bool Interception::before(Message& message) {
    const auto claims = claims_of({&message, 1});
    try {
        for (; entered_ < chain_->size(); ++entered_) (*chain_)[entered_]->pre_receive(message, attributes_);
        return true;
    } catch (...) {
        const std::string reason = text_of(std::current_exception());
        client_->log(LogLevel::warning, "an interceptor refused a message: " + reason);
        claims[0].lease->settle_rest({wire::verb::nack, {}, reason}, claims[0].offsets);
        after(message, std::current_exception());
        return false;
    }
}

void Interception::after(const Message& message, const std::exception_ptr& error) {
    while (entered_ > 0) {
        ConsumerInterceptor& interceptor = *(*chain_)[--entered_];
        try {
            if (error) {
                interceptor.on_error(message, attributes_, error);
            } else {
                interceptor.post_receive(message, attributes_);
            }
        } catch (...) {
            client_->log(LogLevel::warning, "an interceptor failed: " + text_of(std::current_exception()));
        }
    }
}

GroupMember::GroupMember(const AccessPoint& access_point, GroupOptions group)
    : client_(Client::of(access_point)), group_(checked_group(*client_, std::move(group))) {}

GroupMember::Lock GroupMember::lock_unless_starting() {
    Lock lock(mutex_);
    changed_.wait(lock, [this] { return state_ != ServiceState::starting; });
    return lock;
}

std::shared_ptr<Binding> GroupMember::subscribe(const std::string& queue) {
    wire::SubscriptionSpec spec;
    spec.destination = queue;
    spec.group = group_.broadcast ? group_.name + "." + random_hex(32) : group_.name;
    spec.config = config_of(group_);
    spec.broadcast = group_.broadcast;
    spec.update = group_.update;
    auto binding = std::make_shared<Binding>();
    binding->source =
        std::make_shared<Source>(Source{client_, client_->subscribe(spec, client_->deadline()), queue, spec.group});
    binding->leases = std::make_shared<Leases>(binding->source);
    client_->set_holder(binding->source->subscription, binding->leases);
    prepare(*binding);
    return binding;
}

void GroupMember::warn_of_ignored_settings(const Source& source) const {
    const GroupConfig asked = config_of(group_);
    if (group_.update || group_.broadcast || differences({}, asked).empty()) return;
    try {
        const auto group = client_->call(wire::op::DescribeGroup{source.queue, source.group}, client_->deadline());
        const std::string others = differences(group.config, asked);
        if (others.empty()) return;
        const char* next_step =
            group.config.order == asked.order ? "Set update to change them." : "For another order, take another group.";
        client_->log(LogLevel::warning, "the group " + source.group + " of " + source.queue +
                                            " already exists and keeps its settings: " + others + ". " + next_step);
    } catch (const RuntimeException& error) {
        client_->log(LogLevel::debug, error.what());  // The right to receive may not include describing.
    }
}

void GroupMember::start() {
    Lock lock = lock_unless_starting();
    if (state_ == ServiceState::started) return;
    const auto before = state_ == ServiceState::initialized ? state_ : ServiceState::stopped;
    state_ = ServiceState::starting;
    lock.unlock();
    Bindings fresh;
    try {
        for (const std::string& queue : bound()) fresh.push_back(subscribe(queue));
        lock.lock();
        if (shut_down_)
            fail(Code::service_not_available, "the access point is closed", "Open another.", {}, Kind::closed);
    } catch (...) {
        if (lock) lock.unlock();
        for (const auto& binding : fresh) client_->unsubscribe(binding->source->subscription);
        lock.lock();
        state_ = before;
        changed_.notify_all();
        throw;
    }
    bindings_ = std::move(fresh);
    state_ = ServiceState::started;
    ++run_;
    changed_.notify_all();
    advance();
}

void GroupMember::stop(std::optional<Clock::time_point> deadline) noexcept {
    try {
        const auto answer_by = deadline.value_or(client_->deadline().at);
        Lock lock(mutex_);
        const auto settled = [this] { return state_ != ServiceState::starting; };
        if (!deadline) {
            changed_.wait(lock, settled);
        } else if (!changed_.wait_until(lock, *deadline, settled)) {
            return;  // The start fails, since the access point is closing.
        }
        const std::uint64_t run = run_;
        if (state_ == ServiceState::started) {
            state_ = ServiceState::stopping;
            close(lock, std::exchange(bindings_, {}), answer_by);
        }
        drain(lock, nullptr, deadline);
        if (run == run_ && state_ != ServiceState::starting) state_ = ServiceState::stopped;
    } catch (const std::exception& error) {
        client_->log(LogLevel::error, error.what());
    }
}

void GroupMember::shut_down(Clock::time_point deadline) noexcept {
    {
        const Lock lock(mutex_);
        shut_down_ = true;
    }
    stop(deadline);
}

ServiceState GroupMember::state() const {
    const Lock lock(mutex_);
    return state_;
}

void GroupMember::require_started() const {
    if (state_ == ServiceState::started) return;
    fail(Code::service_not_available,
         shut_down_ ? "the consumer's access point is closed" : "the consumer is not started",
         shut_down_ ? "Open another." : "Call start().", {}, Kind::closed);
}

std::shared_ptr<Binding> GroupMember::binding_of(std::string_view queue) const {
    for (const auto& binding : bindings_) {
        if (binding->source->queue == queue) return binding;
    }
    return nullptr;
}

void GroupMember::bind(std::string_view name, std::shared_ptr<const Listening> listening) {
    if (name.find('*') != std::string_view::npos) {
        throw UnsupportException(Code::bad_request,
                                 "this client has no patterns of queue names, such as " + storable(name, 255),
                                 "Bind each queue by its name.", "queue");
    }
    const std::string queue = full_name(name, client_->current_namespace());
    std::shared_ptr<Binding> fresh;
    Lock lock = lock_unless_starting();
    const auto lacking = [&] { return state_ == ServiceState::started && !binding_of(queue); };
    if (lacking()) {
        lock.unlock();
        fresh = subscribe(queue);
        lock = lock_unless_starting();
    }
    // The listener that this replaces is destroyed after the lock.
    queues_[queue].swap(listening);
    if (lacking()) {
        bindings_.push_back(std::move(fresh));
        return advance();
    }
    lock.unlock();
    if (fresh) client_->unsubscribe(fresh->source->subscription);
}

void GroupMember::unbind(std::string_view name) {
    const std::string queue = full_name(name, client_->current_namespace());
    decltype(queues_)::node_type listener;  // Destroyed after the lock.
    Lock lock = lock_unless_starting();
    listener = queues_.extract(queue);
    const auto binding = binding_of(queue);
    if (!binding) return;
    std::erase(bindings_, binding);
    close(lock, {binding}, client_->deadline().at);
    drain(lock, binding.get(), std::nullopt);
}

std::vector<std::string> GroupMember::bound() const {
    const Lock lock(mutex_);
    std::vector<std::string> names;
    names.reserve(queues_.size());
    for (const auto& entry : queues_) names.push_back(entry.first);
    return names;
}

void GroupMember::close(Lock& lock, const Bindings& bindings, Clock::time_point deadline) {
    Bindings unused;  // The others are left by their last call.
    for (const auto& binding : bindings) {
        binding->open = false;
        give_back(*binding);
        leaving_.push_back(binding);
        if (binding->calls == 0) unused.push_back(binding);
    }
    advance();
    for (const auto& binding : unused) leave(lock, binding, deadline);
}

void GroupMember::leave(Lock& lock, const std::shared_ptr<Binding>& binding, Clock::time_point deadline) {
    lock.unlock();
    const Source& source = *binding->source;
    try {
        if (!client_->in_own_thread()) client_->flush(source.subscription, {deadline});
    } catch (const std::exception& error) {
        client_->log(LogLevel::warning, "messages of " + source.queue + " may be delivered again: " + error.what());
    }
    client_->unsubscribe(source.subscription);
    lock.lock();
    std::erase(leaving_, binding);
    changed_.notify_all();
}

bool GroupMember::has_left(const Binding* only) const {
    return std::none_of(leaving_.begin(), leaving_.end(),
                        [only](const auto& binding) { return only == nullptr || binding.get() == only; });
}

void GroupMember::flush(const Wait& wait) {
    const Deadline deadline = client_->deadline(wait);
    Lock lock(mutex_);
    const Bindings bindings = bindings_;
    lock.unlock();
    for (const auto& binding : bindings) client_->flush(binding->source->subscription, deadline);
}

void GroupMember::fetch(const std::shared_ptr<Binding>& binding, std::size_t count, Clock::time_point ends) {
    const auto now = Clock::now();
    binding->asked = count;
    binding->fetch_ends = std::min(ends, now + longest_fetch);
    const auto wait = std::max(std::chrono::ceil<Duration>(binding->fetch_ends - now), Duration::zero());
    binding->fetch = client_->fetch(binding->source->subscription, count, wait,
                                    [weak = weak_from_this(), binding, number = ++binding->fetch_number](
                                        const std::exception_ptr& error, wire::Delivered delivered) {
                                        if (const auto self = weak.lock()) {
                                            self->answered(binding, number, error, std::move(delivered));
                                        }
                                    });
}

void GroupMember::answered(const std::shared_ptr<Binding>& binding, std::uint64_t number, std::exception_ptr error,
                           wire::Delivered delivered) {
    Lock lock(mutex_);
    if (binding->first_left > 0)
        delivered.begun = binding->first_begun = std::max(binding->first_begun, delivered.begun);
    lock.unlock();
    std::vector<Message> messages;
    try {
        messages = binding->leases->admit(delivered, error);
    } catch (const std::exception&) {
        error = std::current_exception();
    }
    lock.lock();
    const bool caught_up = !messages.empty() && messages.size() < binding->asked;
    binding->first_left -= caught_up ? binding->first_left : std::min(binding->first_left, messages.size());
    if (!binding->open) return release(messages);
    if (std::exchange(binding->unwanted, false)) release(std::exchange(messages, {}));
    if (number == binding->fetch_number) {
        const bool hasty = delivered.deliveries.empty() && !error && Clock::now() + hasty_pause < binding->fetch_ends;
        binding->hasty_answers = hasty ? binding->hasty_answers + 1 : 0;
        if (binding->hasty_answers > max_hasty_answers) {
            binding->hasty_answers = max_hasty_answers - 1;
            return client_->after(hasty_pause, [weak = weak_from_this(), binding, number] {
                if (const auto self = weak.lock()) self->answered(binding, number, nullptr, {});
            });
        }
        binding->fetch.reset();
    } else if (delivered.deliveries.empty()) {
        return;  // It was withdrawn.
    }
    fetched(lock, binding, std::move(messages), error);
}

void GroupMember::withdraw_fetch(Binding& binding) {
    if (!binding.fetch) return;
    client_->cancel(*binding.fetch);
    binding.fetch.reset();
    ++binding.fetch_number;
}

void GroupMember::give_back(Binding& binding) {
    // Its answer may be ahead of the cancellation, so the next fetch waits for `answered`.
    binding.unwanted = binding.fetch.has_value();
    if (binding.fetch) client_->cancel(*binding.fetch);
    release(binding.backlog.take(binding.backlog.size()));
}

void GroupMember::add_interceptor(std::shared_ptr<ConsumerInterceptor> interceptor) {
    if (!interceptor) fail(Code::bad_parameter, "the interceptor is null", "Give an object.", "interceptor");
    const Lock lock(mutex_);
    auto chain = std::make_shared<ConsumerInterceptors>(*interceptors_);
    chain->push_back(std::move(interceptor));
    interceptors_ = std::move(chain);
}

void GroupMember::remove_interceptor(const std::shared_ptr<ConsumerInterceptor>& interceptor) {
    const Lock lock(mutex_);
    auto chain = std::make_shared<ConsumerInterceptors>(*interceptors_);
    std::erase(*chain, interceptor);
    interceptors_ = std::move(chain);
}

}  // namespace oms::detail
