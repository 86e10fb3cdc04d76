// Namespaces, queues, groups, routes and schedules.
#pragma once

#include "openmessaging/access_point.hpp"
#include "openmessaging/types.hpp"

namespace oms {

/// A partition of a queue.
struct QueueMetaData {
    std::string queue_name{};
    int partition_id = 0;
};

/// The times at which a schedule sends its message. Set either `every` or `cron`.
struct ScheduleOptions {
    std::optional<Duration> every{};
    /// Five fields as cron reads them, or six, of which the first are seconds.
    std::string cron{};
    /// The IANA time zone of `cron`.
    std::string zone = "UTC";
    std::optional<Timestamp> start{};
    std::optional<Timestamp> end{};
    /// The number of messages after which it ends; 0: no limit.
    std::int64_t count = 0;
    /// The most missed occurrences that are sent late.
    std::int64_t catch_up = 1000;
    /// True: a schedule of this name is updated. False: it is an error.
    bool replace = false;
};

/// The outcome of a redrive.
struct RedriveResult {
    std::size_t moved = 0;
    /// The reason for each dead letter that stayed.
    std::vector<std::string> refused{};
};

/// The administration of resources, safe for any number of threads. Names of queues and routes are bare or full.
/// Each request to the server may take the access point's operation timeout.
class ResourceManager {
public:
    explicit ResourceManager(AccessPoint& access_point);

    void create_namespace(std::string_view name) const;
    /// Changes the limits `max_backlog` and `max_backlog_bytes`. Only an admin of the server may.
    void update_namespace(std::string_view name, const KeyValue& config) const;
    [[nodiscard]] NamespaceInfo describe_namespace(std::string_view name) const;
    void delete_namespace(std::string_view name) const;
    /// Sets the namespace of bare names for the whole access point.
    void switch_namespace(std::string_view name) const;
    [[nodiscard]] std::vector<std::string> list_namespaces() const;

    /// `config` holds settings such as `retention_age`, `compact` or `deduplication_window`.
    void create_queue(std::string_view queue, int partitions = 1, const KeyValue& config = {}) const;
    void update_queue(std::string_view queue, const KeyValue& config) const;
    void delete_queue(std::string_view queue) const;
    /// Deletes all messages, and returns their number.
    std::int64_t purge_queue(std::string_view queue) const;  // NOLINT(modernize-use-nodiscard)
    /// The full names in a namespace, by default the current one.
    [[nodiscard]] std::vector<std::string> list_queues(std::string_view name_space = {}) const;
    [[nodiscard]] QueueInfo describe_queue(std::string_view queue) const;
    [[nodiscard]] std::vector<QueueMetaData> queue_meta_data(std::string_view queue) const;
    /// Sets an SQL condition for all groups of a queue. An empty one removes it.
    void filter(std::string_view queue, std::string_view sql) const;
    [[nodiscard]] std::optional<std::string> get_filter(std::string_view queue) const;

    [[nodiscard]] std::vector<GroupInfo> list_groups(std::string_view queue) const;
    [[nodiscard]] GroupInfo describe_group(std::string_view queue, std::string_view group) const;
    void delete_group(std::string_view queue, std::string_view group) const;
    /// Moves a group to `earliest`, `latest`, `offset:N` or `ts:MS`.
    void seek_group(std::string_view queue, std::string_view group, std::string_view to) const;
    void pause_group(std::string_view queue, std::string_view group) const;
    void resume_group(std::string_view queue, std::string_view group) const;
    /// Limits the deliveries to all of a group's consumers together. No value removes the limit.
    void limit_group(std::string_view queue, std::string_view group, std::optional<double> per_second) const;

    /// The messages that a group would get next. They stay where they are.
    [[nodiscard]] std::vector<Message> peek(std::string_view queue, std::string_view group,
                                            std::size_t max_messages = 100) const;
    /// A group's dead letters that have not been sent back.
    [[nodiscard]] std::vector<Message> dead_letters(std::string_view queue, std::string_view group,
                                                    std::size_t max_messages = 100) const;
    /// Sends the present dead letters back to their group, each three times at most.
    RedriveResult redrive(std::string_view queue, std::string_view group) const;  // NOLINT(modernize-use-nodiscard)
    /// A queue's messages from `earliest`, `offset:N` or `ts:MS`, one partition after the other.
    [[nodiscard]] std::vector<Message> browse(std::string_view queue, std::string_view start = "earliest",
                                              std::size_t max_messages = 100) const;
    /// Copies the present messages, with their ids, into another queue.
    void copy_queue(std::string_view queue, std::string_view target) const;
    /// The newest message of each key, without those whose body is empty.
    [[nodiscard]] std::map<std::string, Message, std::less<>> table(std::string_view queue) const;
    [[nodiscard]] std::vector<DelayedInfo> list_delayed(std::string_view queue, std::size_t max_messages = 100) const;

    /// Duplicates all later messages of `source` into `target`, by the route `SOURCE-to-TARGET`.
    void routing(std::string_view source, std::string_view target) const;
    /// Creates a route that reads from `start`, as a group does. A bare name is in the namespace of its source.
    void create_routing(Route route, std::string_view start = "latest") const;
    void delete_routing(std::string_view name) const;
    void pause_routing(std::string_view name) const;
    void resume_routing(std::string_view name) const;
    [[nodiscard]] RouteInfo describe_routing(std::string_view name) const;
    [[nodiscard]] std::vector<RouteInfo> list_routings(std::string_view name_space = {}) const;

    /// Makes the server send a message again and again.
    void create_schedule(std::string_view name, const Message& message, const ScheduleOptions& options) const;
    void pause_schedule(std::string_view name) const;
    void resume_schedule(std::string_view name) const;
    void delete_schedule(std::string_view name) const;
    [[nodiscard]] std::vector<ScheduleInfo> list_schedules() const;

private:
    [[nodiscard]] detail::Client& client() const;
    [[nodiscard]] std::string full(std::string_view queue) const;
    std::shared_ptr<detail::Client> client_;
};

}  // namespace oms
