#include "openmessaging/resources.hpp"

#include <algorithm>
#include <future>

#include "batch.hpp"
#include "handle.hpp"
#include "names.hpp"
#include "reading.hpp"

namespace oms {
namespace {

namespace op = wire::op;

/// The group of a dead-letter queue that marks what was sent back.
constexpr const char* redrive_group = "redrive";
constexpr std::int64_t peek_bytes = 16 << 20;
constexpr std::int64_t copy_step = 10'000;
constexpr std::size_t redrive_step = 500;
/// A view ends after a minute without renewal.
constexpr std::chrono::seconds view_renewal{10};

template <class Operation>
typename Operation::Result perform(detail::Client& client, const Operation& operation) {
    return client.call(operation, client.deadline());
}

/// Frees something on the server without waiting, also while an exception is on its way.
template <class Operation>
class Cleanup {
public:
    Cleanup(detail::Client& client, Operation operation) : client_(client), operation_(std::move(operation)) {}
    Cleanup(const Cleanup&) = delete;
    Cleanup& operator=(const Cleanup&) = delete;
    ~Cleanup() {
        try {
            client_.call_async(Operation::declared, operation_.arguments(), client_.deadline().at,
                               [](const std::exception_ptr&, const wire::Blob&) {});
        } catch (const std::exception& error) {
            client_.log(LogLevel::debug, error.what());
        }
    }

private:
    detail::Client& client_;
    Operation operation_;
};

std::string checked_name(std::string_view name, std::string_view kind) {
    detail::check_name(name, kind);
    return std::string(name);
}

std::string namespace_or_current(const detail::Client& client, std::string_view name) {
    return name.empty() ? client.current_namespace() : checked_name(name, "namespace");
}

std::string bare_name(const std::string& full) { return full.substr(full.find("://") + 3); }

std::int64_t as_count(std::size_t count) {
    return static_cast<std::int64_t>(std::min<std::size_t>(count, std::numeric_limits<std::int32_t>::max()));
}

/// A group's dead-letter queue, which exists from the first letter on.
std::optional<QueueInfo> dead_letter_queue(detail::Client& client, const GroupInfo& group) {
    try {
        return perform(client, op::DescribeQueue{group.dead_letter_queue});
    } catch (const RuntimeException& error) {
        if (error.code() != Code::destination_not_found) throw;
        return {};
    }
}

/// A member of the group `redrive`. It holds the letters that stay until it ends, or they would be fetched again.
class Redriver {
public:
    Redriver(detail::Client& client, const std::string& queue) : client_(client) {
        wire::SubscriptionSpec spec{};
        spec.destination = queue;
        spec.group = redrive_group;
        spec.config.invisible_time = 3600;
        spec.config.backoff.max_delivery = 1'000'000;
        spec.update = true;
        subscription_ = client.subscribe(std::move(spec), client.deadline());
    }
    Redriver(const Redriver&) = delete;
    Redriver& operator=(const Redriver&) = delete;

    ~Redriver() {
        try {
            for (const auto& [lease_id, deadline_ms] : held_) {
                client_.settle(subscription_, {wire::verb::release, lease_id, {}, {}, {}}, {deadline_ms});
            }
            client_.flush(subscription_, client_.deadline());
        } catch (const std::exception& error) {
            client_.log(LogLevel::warning, std::string("dead letters may stay hidden for an hour: ") + error.what());
        }
        client_.unsubscribe(subscription_);
    }

    /// Sends back up to `most` letters, and returns how many it has tried.
    std::size_t step(std::size_t most, RedriveResult& result) {
        const auto deliveries = fetch(most);
        for (const auto& delivery : deliveries) held_[delivery.lease_id] = delivery.deadline_ms;
        std::map<std::int64_t, std::vector<std::int64_t>> leases;
        for (const auto& delivery : deliveries) {
            std::vector<Message> letters;
            detail::decode_delivery(delivery, nullptr, letters);
            for (const auto& letter : letters) leases[delivery.lease_id].push_back(detail::offset_of(letter));
        }
        std::size_t tried = 0;
        for (const auto& [lease_id, offsets] : leases) {
            const auto stayed = client_.move(subscription_, lease_id, offsets, client_.deadline());
            if (stayed.empty()) held_.erase(lease_id);
            for (const auto& each : stayed) result.refused.push_back(each.reason);
            result.moved += offsets.size() - std::min(stayed.size(), offsets.size());
            tried += offsets.size();
        }
        return tried;
    }

private:
    std::vector<wire::Delivery> fetch(std::size_t most) {
        struct Outcome {
            std::exception_ptr error;
            wire::Delivered delivered;
        };
        auto promise = std::make_shared<std::promise<Outcome>>();
        auto future = promise->get_future();
        client_.fetch(subscription_, most, Duration{1000}, [promise](std::exception_ptr error, wire::Delivered got) {
            promise->set_value({std::move(error), std::move(got)});
        });
        auto outcome = future.get();
        if (outcome.error) std::rethrow_exception(outcome.error);
        return std::move(outcome.delivered.deliveries);
    }

    detail::Client& client_;
    std::shared_ptr<detail::Subscription> subscription_;
    /// The deadline of each lease that has letters left.
    std::map<std::int64_t, std::int64_t> held_;
};

}  // namespace

ResourceManager::ResourceManager(AccessPoint& access_point) : client_(detail::Client::of(access_point)) {}

detail::Client& ResourceManager::client() const { return detail::state_of(client_); }

std::string ResourceManager::full(std::string_view queue) const {
    return detail::full_name(queue, client().current_namespace());
}

void ResourceManager::create_namespace(std::string_view name) const {
    perform(client(), op::CreateNamespace{checked_name(name, "namespace")});
}

void ResourceManager::update_namespace(std::string_view name, const KeyValue& config) const {
    perform(client(), op::UpdateNamespace{checked_name(name, "namespace"), config});
}

NamespaceInfo ResourceManager::describe_namespace(std::string_view name) const {
    return perform(client(), op::DescribeNamespace{checked_name(name, "namespace")});
}

void ResourceManager::delete_namespace(std::string_view name) const {
    perform(client(), op::DeleteNamespace{checked_name(name, "namespace")});
}

void ResourceManager::switch_namespace(std::string_view name) const {
    auto wanted = checked_name(name, "namespace");
    const auto names = list_namespaces();
    if (std::find(names.begin(), names.end(), wanted) == names.end()) {
        detail::fail(Code::namespace_not_found, "there is no namespace '" + wanted + "'", "Create it first.");
    }
    client().switch_namespace(std::move(wanted));
}

std::vector<std::string> ResourceManager::list_namespaces() const { return perform(client(), op::ListNamespaces{}); }

void ResourceManager::create_queue(std::string_view queue, int partitions, const KeyValue& config) const {
    perform(client(), op::CreateQueue{full(queue), partitions, config});
}

void ResourceManager::update_queue(std::string_view queue, const KeyValue& config) const {
    perform(client(), op::UpdateQueue{full(queue), config});
}

void ResourceManager::delete_queue(std::string_view queue) const { perform(client(), op::DeleteQueue{full(queue)}); }

std::int64_t ResourceManager::purge_queue(std::string_view queue) const {
    return perform(client(), op::PurgeQueue{full(queue)});
}

std::vector<std::string> ResourceManager::list_queues(std::string_view name_space) const {
    return perform(client(), op::ListQueues{namespace_or_current(client(), name_space)});
}

QueueInfo ResourceManager::describe_queue(std::string_view queue) const {
    return perform(client(), op::DescribeQueue{full(queue)});
}

std::vector<QueueMetaData> ResourceManager::queue_meta_data(std::string_view queue) const {
    const auto info = describe_queue(queue);
    std::vector<QueueMetaData> partitions;
    for (int partition = 0; partition < std::min<std::int64_t>(info.partitions, std::ssize(info.offsets));
         ++partition) {
        partitions.push_back({info.name, partition});
    }
    return partitions;
}

void ResourceManager::filter(std::string_view queue, std::string_view sql) const {
    update_queue(queue, {{"filter", sql.empty() ? Value{} : Value{std::string(sql)}}});
}

std::optional<std::string> ResourceManager::get_filter(std::string_view queue) const {
    auto config = describe_queue(queue).config;
    const auto* sql = std::get_if<std::string>(&config["filter"]);
    if (sql == nullptr || sql->empty()) return {};
    return *sql;
}

std::vector<GroupInfo> ResourceManager::list_groups(std::string_view queue) const {
    return perform(client(), op::ListGroups{full(queue)});
}

GroupInfo ResourceManager::describe_group(std::string_view queue, std::string_view group) const {
    return perform(client(), op::DescribeGroup{full(queue), checked_name(group, "group")});
}

void ResourceManager::delete_group(std::string_view queue, std::string_view group) const {
    perform(client(), op::DeleteGroup{full(queue), checked_name(group, "group")});
}

void ResourceManager::seek_group(std::string_view queue, std::string_view group, std::string_view to) const {
    perform(client(), op::SeekGroup{full(queue), checked_name(group, "group"), std::string(to)});
}

void ResourceManager::pause_group(std::string_view queue, std::string_view group) const {
    perform(client(), op::PauseGroup{full(queue), checked_name(group, "group"), true});
}

void ResourceManager::resume_group(std::string_view queue, std::string_view group) const {
    perform(client(), op::PauseGroup{full(queue), checked_name(group, "group"), false});
}

void ResourceManager::limit_group(std::string_view queue, std::string_view group,
                                  std::optional<double> per_second) const {
    perform(client(), op::LimitGroup{full(queue), checked_name(group, "group"), per_second});
}

std::vector<Message> ResourceManager::peek(std::string_view queue, std::string_view group,
                                           std::size_t max_messages) const {
    const op::Peek operation{full(queue), checked_name(group, "group"), as_count(max_messages), peek_bytes};
    std::vector<Message> messages;
    for (const auto& delivery : perform(client(), operation)) detail::decode_delivery(delivery, nullptr, messages);
    return messages;
}

std::vector<Message> ResourceManager::dead_letters(std::string_view queue, std::string_view group,
                                                   std::size_t max_messages) const {
    const auto letters = dead_letter_queue(client(), describe_group(queue, group));
    if (!letters) return {};
    if (std::find(letters->groups.begin(), letters->groups.end(), redrive_group) != letters->groups.end()) {
        return peek(letters->name, redrive_group, max_messages);
    }
    return browse(letters->name, "earliest", max_messages);
}

RedriveResult ResourceManager::redrive(std::string_view queue, std::string_view group) const {
    RedriveResult result;
    const auto letters = dead_letter_queue(client(), describe_group(queue, group));
    if (!letters) return result;
    Redriver redriver{client(), letters->name};
    // Letters that fail again at once must not keep this going.
    auto left = static_cast<std::size_t>(describe_group(letters->name, redrive_group).lag);
    while (left > 0) {
        const auto tried = redriver.step(std::min(left, redrive_step), result);
        if (tried == 0) break;
        left -= std::min(tried, left);
    }
    return result;
}

std::vector<Message> ResourceManager::browse(std::string_view queue, std::string_view start,
                                             std::size_t max_messages) const {
    const auto info = describe_queue(queue);
    std::vector<Message> messages;
    detail::Partition stream{info.name};
    for (const auto& ends : info.offsets) {
        auto offset = detail::offset_at(client(), stream, ends, start);
        while (offset < std::get<1>(ends) && messages.size() < max_messages) {
            const auto more = detail::read_from(client(), stream, offset, max_messages - messages.size());
            if (more.empty()) break;
            messages.insert(messages.end(), more.begin(), more.end());
        }
        if (messages.size() >= max_messages) break;
        ++stream.number;
        stream.history.clear();
    }
    messages.resize(std::min(messages.size(), max_messages));
    return messages;
}

void ResourceManager::copy_queue(std::string_view queue, std::string_view target) const {
    const auto source = describe_queue(queue);
    const auto name = "copy-" + detail::random_hex(32);
    const Cleanup cleanup{client(), op::EndCopy{name}};
    // It is kept when complete, so that the last step can be repeated after a disconnect.
    auto copy = perform(client(), op::BeginCopy{name, source.name, full(target), source.offsets, true});
    while (!std::ranges::equal(copy.positions, copy.ends, std::greater_equal<>{})) {
        copy = perform(client(), op::AdvanceCopy{name, copy_step});
    }
}

std::map<std::string, Message, std::less<>> ResourceManager::table(std::string_view queue) const {
    detail::Partition stream{full(queue)};
    const auto view = perform(client(), op::OpenView{stream.queue});
    const Cleanup cleanup{client(), op::CloseView{view.id}};
    auto renewed = detail::Clock::now();
    std::map<std::string, Message, std::less<>> rows;
    for (auto [offset, end] : view.offsets) {
        while (offset < end) {
            const auto messages = detail::read_from(client(), stream, offset, static_cast<std::size_t>(end - offset));
            if (const auto now = detail::Clock::now(); now - renewed > view_renewal) {
                perform(client(), op::RenewView{view.id});
                renewed = now;
            }
            if (messages.empty()) break;
            for (const auto& message : messages) {
                const auto& key = message.header().message_key;
                if (key.empty() || detail::offset_of(message) >= end) continue;
                // Only the time orders the messages of a key that has been in several partitions.
                auto& row = rows[key];
                if (row.partition() == message.partition() || row.store_timestamp() <= message.store_timestamp()) {
                    row = message;
                }
            }
        }
        ++stream.number;
        stream.history.clear();
    }
    std::erase_if(rows, [](const auto& row) { return row.second.data().empty(); });
    return rows;
}

std::vector<DelayedInfo> ResourceManager::list_delayed(std::string_view queue, std::size_t max_messages) const {
    return perform(client(), op::ListDelayed{full(queue), as_count(max_messages)});
}

void ResourceManager::routing(std::string_view source, std::string_view target) const {
    Route route{};
    route.source = full(source);
    route.targets = {full(target)};
    route.name = bare_name(route.source) + "-to-" + bare_name(route.targets.front());
    create_routing(std::move(route));
}

void ResourceManager::create_routing(Route route, std::string_view start) const {
    route.source = full(route.source);
    route.name = detail::full_name(route.name, route.source.substr(0, route.source.find("://")));
    for (auto& target : route.targets) target = full(target);
    perform(client(), op::CreateRoute{std::move(route), std::string(start)});
}

void ResourceManager::delete_routing(std::string_view name) const { perform(client(), op::DeleteRoute{full(name)}); }

void ResourceManager::pause_routing(std::string_view name) const {
    perform(client(), op::PauseRoute{full(name), true});
}

void ResourceManager::resume_routing(std::string_view name) const {
    perform(client(), op::PauseRoute{full(name), false});
}

RouteInfo ResourceManager::describe_routing(std::string_view name) const {
    return perform(client(), op::DescribeRoute{full(name)});
}

std::vector<RouteInfo> ResourceManager::list_routings(std::string_view name_space) const {
    return perform(client(), op::ListRoutes{namespace_or_current(client(), name_space)});
}

void ResourceManager::create_schedule(std::string_view name, const Message& message,
                                      const ScheduleOptions& options) const {
    detail::check_message(message, client().max_body_bytes());
    const auto& header = message.header();
    if (header.delay_time || header.expire_time || header.partition) {
        detail::fail(Code::bad_parameter, "a schedule's message cannot have a delay, an expiry or a partition",
                     "Leave them unset.", "message");
    }
    wire::ScheduleSpec spec{};
    spec.name = checked_name(name, "schedule");
    spec.queue = full(message.destination());
    spec.record = detail::record_of(message);
    spec.cron = options.cron;
    spec.zone = options.zone;
    spec.every_ms = options.every.value_or(Duration{}).count();
    spec.start_ms = options.start.value_or(Timestamp{}).time_since_epoch().count();
    spec.end_ms = options.end.value_or(Timestamp{}).time_since_epoch().count();
    spec.count = options.count;
    spec.catch_up = options.catch_up;
    perform(client(), op::CreateSchedule{std::move(spec), options.replace});
}

void ResourceManager::pause_schedule(std::string_view name) const {
    perform(client(), op::PauseSchedule{checked_name(name, "schedule"), true});
}

void ResourceManager::resume_schedule(std::string_view name) const {
    perform(client(), op::PauseSchedule{checked_name(name, "schedule"), false});
}

void ResourceManager::delete_schedule(std::string_view name) const {
    perform(client(), op::DeleteSchedule{checked_name(name, "schedule")});
}

std::vector<ScheduleInfo> ResourceManager::list_schedules() const { return perform(client(), op::ListSchedules{}); }

}  // namespace oms
