// Operations of the resource manager and of streaming consumers.
#include <algorithm>
#include <limits>

#include "adapter.hpp"

namespace oms::adapter {
namespace {

constexpr std::size_t all_messages = std::numeric_limits<std::int32_t>::max();

struct Streaming : Handle {
    explicit Streaming(AccessPoint& point) : consumer(point) {}
    StreamingConsumer consumer;
};

struct Walking : Handle {
    explicit Walking(StreamingIterator made) : iterator(std::move(made)) {}
    StreamingIterator iterator;
};

ResourceManager manager(const Call& call) { return ResourceManager(call.the<Point>("point")->point); }

std::vector<std::string> sorted(std::vector<std::string> names) {
    std::sort(names.begin(), names.end());
    return names;
}

template <class Info, class Name>
std::vector<std::string> names_of(const std::vector<Info>& infos, Name name) {
    std::vector<std::string> names;
    names.reserve(infos.size());
    for (const auto& info : infos) names.push_back(std::invoke(name, info));
    return names;
}

using OnName = void (ResourceManager::*)(std::string_view) const;
using OnGroup = void (ResourceManager::*)(std::string_view, std::string_view) const;

auto on_name(OnName method) {
    return [method](const Call& call) { (manager(call).*method)(call.text("name")); };
}

auto on_group(OnGroup method) {
    return [method](const Call& call) { (manager(call).*method)(call.text("queue"), call.text("group")); };
}

void add_queues(Operations& operations) {
    operations.add("createNamespace", "point name", on_name(&ResourceManager::create_namespace));
    operations.add("deleteNamespace", "point name", on_name(&ResourceManager::delete_namespace));
    operations.add("switchNamespace", "point name", on_name(&ResourceManager::switch_namespace));
    operations.add("listNamespaces", "point", [](const Call& call) { return sorted(manager(call).list_namespaces()); });
    operations.add("createQueue", "point queue partitions config", [](const Call& call) {
        const auto config = values_of(call.get("config", Json::object()));
        manager(call).create_queue(call.text("queue"), call.get("partitions", 1), config);
    });
    operations.add("updateQueue", "point queue config", [](const Call& call) {
        manager(call).update_queue(call.text("queue"), values_of(call.get("config", Json::object())));
    });
    operations.add("deleteQueue", "point queue",
                   [](const Call& call) { manager(call).delete_queue(call.text("queue")); });
    operations.add("purgeQueue", "point queue",
                   [](const Call& call) { return manager(call).purge_queue(call.text("queue")); });
    operations.add("listQueues", "point namespace", [](const Call& call) {
        return sorted(manager(call).list_queues(call.get("namespace", std::string())));
    });
    operations.add("describeQueue", "point queue", [](const Call& call) {
        const auto info = manager(call).describe_queue(call.text("queue"));
        return Json{{"name", info.name}, {"partitions", info.partitions}, {"messages", info.messages}};
    });
    operations.add("queueMetaData", "service queue", [](const Call& call) {
        const ResourceManager resources(call.the<Running>("service")->point->point);
        auto partitions = Json::array();
        for (const auto& each : resources.queue_meta_data(call.text("queue"))) {
            partitions.push_back({{"queueName", each.queue_name}, {"partitionId", each.partition_id}});
        }
        return partitions;
    });
    operations.add("filter", "point queue sql",
                   [](const Call& call) { manager(call).filter(call.text("queue"), call.text("sql")); });
    operations.add("getFilter", "point queue", [](const Call& call) {
        const auto condition = manager(call).get_filter(call.text("queue"));
        return condition ? Json(*condition) : Json();
    });
    operations.add("browse", "point queue start", [](const Call& call) {
        const auto start = call.get<std::string>("start", "earliest");
        return documents_of(manager(call).browse(call.text("queue"), start, all_messages));
    });
    operations.add("copyQueue", "point queue target",
                   [](const Call& call) { manager(call).copy_queue(call.text("queue"), call.text("target")); });
    operations.add("table", "point queue", [](const Call& call) {
        auto bodies = Json::object();
        for (const auto& [key, message] : manager(call).table(call.text("queue"))) bodies[key] = message.text();
        return bodies;
    });
    operations.add("listDelayed", "point queue", [](const Call& call) {
        return names_of(manager(call).list_delayed(call.text("queue")), &DelayedInfo::message_id);
    });
}

void add_groups(Operations& operations) {
    operations.add("listGroups", "point queue", [](const Call& call) {
        return sorted(names_of(manager(call).list_groups(call.text("queue")), &GroupInfo::name));
    });
    operations.add("describeGroup", "point queue group", [](const Call& call) {
        const auto info = manager(call).describe_group(call.text("queue"), call.text("group"));
        return Json{{"name", info.name}, {"lag", info.lag}, {"inFlight", info.in_flight}};
    });
    operations.add("deleteGroup", "point queue group", on_group(&ResourceManager::delete_group));
    operations.add("pauseGroup", "point queue group", on_group(&ResourceManager::pause_group));
    operations.add("resumeGroup", "point queue group", on_group(&ResourceManager::resume_group));
    operations.add("seekGroup", "point queue group to", [](const Call& call) {
        manager(call).seek_group(call.text("queue"), call.text("group"), call.text("to"));
    });
    operations.add("limitGroup", "point queue group perSecond", [](const Call& call) {
        std::optional<double> limit;
        if (call.has("perSecond")) limit = call.at("perSecond").get<double>();
        manager(call).limit_group(call.text("queue"), call.text("group"), limit);
    });
    operations.add("peek", "point queue group", [](const Call& call) {
        return documents_of(manager(call).peek(call.text("queue"), call.text("group")));
    });
    operations.add("deadLetters", "point queue group", [](const Call& call) {
        return documents_of(manager(call).dead_letters(call.text("queue"), call.text("group")));
    });
    operations.add("redrive", "point queue group", [](const Call& call) {
        return manager(call).redrive(call.text("queue"), call.text("group")).moved;
    });
}

void add_routes_and_schedules(Operations& operations) {
    operations.add("routing", "point source target",
                   [](const Call& call) { manager(call).routing(call.text("source"), call.text("target")); });
    operations.add("createRouting", "point name source targets operators", [](const Call& call) {
        constexpr std::string_view filter = "filter ";
        Route route{.name = call.text("name"), .source = call.text("source"), .targets = call.texts("targets")};
        for (const auto& text : call.texts("operators")) {
            if (!text.starts_with(filter)) unsupported("the operator " + text);
            route.operators.emplace_back(Filter{text.substr(filter.size())});
        }
        manager(call).create_routing(std::move(route));
    });
    operations.add("deleteRouting", "point name", on_name(&ResourceManager::delete_routing));
    operations.add("listRoutings", "point", [](const Call& call) {
        return sorted(names_of(manager(call).list_routings(), [](const RouteInfo& info) { return info.route.name; }));
    });
    operations.add("createSchedule", "point name queue data every cron count", [](const Call& call) {
        manager(call).create_schedule(call.text("name"), {call.text("queue"), from_base64(call.text("data"), "data")},
                                      {.every = call.duration("every"),
                                       .cron = call.get("cron", std::string()),
                                       .count = call.get<std::int64_t>("count", 0)});
    });
    operations.add("pauseSchedule", "point name", on_name(&ResourceManager::pause_schedule));
    operations.add("deleteSchedule", "point name", on_name(&ResourceManager::delete_schedule));
    operations.add("listSchedules", "point",
                   [](const Call& call) { return names_of(manager(call).list_schedules(), &ScheduleInfo::name); });
}

Json walk(const Call& call) {
    const auto walking = call.the<Walking>("iterator");
    auto& iterator = walking->iterator;
    const auto step = call.text("step");
    if (step == "next") return Document::of(iterator.next()).json();
    if (step == "previous") return Document::of(iterator.previous()).json();
    if (step == "hasNext") return iterator.has_next();
    if (step == "hasPrevious") return iterator.has_previous();
    if (step == "nextPosition") return iterator.next_position();
    if (step == "previousPosition") return iterator.previous_position();
    unsupported("the step " + step);
}

}  // namespace

void add_resources(Operations& operations) {
    add_queues(operations);
    add_groups(operations);
    add_routes_and_schedules(operations);
}

void add_streams(Operations& operations) {
    operations.add("createStreamingConsumer", "point", [](const Call& call) {
        return call.handles.keep(std::make_shared<Streaming>(call.the<Point>("point")->point));
    });
    operations.add("listStreams", "streaming queue", [](const Call& call) {
        return call.the<Streaming>("streaming")->consumer.list_streams(call.text("queue"));
    });
    operations.add("seekStream", "streaming stream to", [](const Call& call) {
        const auto consumer = call.the<Streaming>("streaming")->consumer;
        const auto stream = call.text("stream");
        const auto to = call.text("to");
        return call.handles.keep(std::make_shared<Walking>(to == "beginning" ? consumer.seek_to_beginning(stream)
                                                           : to == "end"     ? consumer.seek_to_end(stream)
                                                                             : consumer.seek(stream, to)));
    });
    operations.add("walk", "iterator step", walk);
}

}  // namespace oms::adapter
