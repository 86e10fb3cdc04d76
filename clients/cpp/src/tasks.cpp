#include "openmessaging/tasks.hpp"

#include <algorithm>
#include <array>

#include "handle.hpp"
#include "json.hpp"
#include "names.hpp"
#include "producer_state.hpp"

namespace oms {
namespace {

using detail::JsonValue;
using JsonType = JsonValue::Type;

constexpr const char* default_task_queue = "tasks";
constexpr const char* task_property = "task.name";

bool looks_tagged(const JsonValue& value) {
    return value.type == JsonType::object && value.members.size() == 1 && value.members[0].name.starts_with('$');
}

/// Keeps a worker from taking the application's data for a tag.
void escape_tags(JsonValue& value) {
    for (auto& member : value.members) escape_tags(member);
    if (!looks_tagged(value)) return;
    auto& only = value.members[0];
    JsonValue pair{.type = JsonType::array, .members = {{JsonType::string, only.name}}};
    pair.members.push_back(std::move(only));
    only = {.type = JsonType::array, .name = "$dict"};
    only.members.push_back(std::move(pair));
}

/// Makes an object of pairs, if their keys can be its names.
void join_pairs(JsonValue& pairs) {
    if (pairs.type != JsonType::array) return;
    std::set<std::string> names;
    for (const auto& pair : pairs.members) {
        if (pair.type != JsonType::array || pair.members.size() != 2) return;
        const auto& key = pair.members[0];
        if ((key.type != JsonType::string && key.type != JsonType::number) || !names.insert(key.text).second) return;
    }
    pairs.type = JsonType::object;
    for (auto& pair : pairs.members) {
        auto member = std::move(pair.members[1]);
        member.name = pair.members[0].text;
        pair = std::move(member);
    }
}

void remove_tags(JsonValue& value) {
    static constexpr std::array tags{"$datetime", "$date",  "$time",  "$duration", "$decimal",   "$uuid", "$path",
                                     "$bytes",    "$float", "$tuple", "$set",      "$frozenset", "$dict"};
    for (auto& member : value.members) remove_tags(member);
    if (!looks_tagged(value) || std::count(tags.begin(), tags.end(), value.members[0].name) == 0) return;
    auto inner = std::move(value.members[0]);
    if (inner.name == "$datetime") inner.text = inner.text.substr(0, inner.text.find('['));
    if (inner.name == "$dict") join_pairs(inner);
    inner.name = value.name;
    value = std::move(inner);
}

void add_arguments(JsonValue& body, const std::string& field, std::string_view text, JsonType type) {
    auto arguments = JsonValue::parse(text).value_or(JsonValue{});
    if (arguments.type != type) {
        detail::fail(Code::bad_parameter, field + " is not a JSON " + (type == JsonType::array ? "array" : "object"),
                     R"(Give args such as [7], and kwargs such as {"greeting": "Hi"}, in UTF-8.)", field);
    }
    for (auto& each : arguments.members) escape_tags(each);
    arguments.name = field;
    if (!arguments.members.empty()) body.members.push_back(std::move(arguments));
}

/// Checks a call, and returns its body with only the arguments.
JsonValue checked_body(const TaskCall& call) {
    const auto require = [](bool holds, const std::string& field, const std::string& wanted) {
        if (!holds)
            detail::fail(Code::bad_parameter, "the call's " + field + " is wrong", "Give " + wanted + ".", field);
    };
    const auto characters =
        std::count_if(call.task.begin(), call.task.end(), [](char c) { return (c & 0xC0) != 0x80; });
    require(characters > 0 && characters <= 255 && detail::is_printable(call.task), "task",
            "a name such as shop.welcome");
    require(call.ttl.value_or(Duration::max()).count() > 0, "ttl", "more than 0, or none");
    require(!call.priority || (call.priority >= 1 && call.priority <= 10), "priority", "1 to 10");
    detail::check_name(call.group, "group");

    JsonValue body{JsonType::object};
    add_arguments(body, "args", call.args, JsonType::array);
    add_arguments(body, "kwargs", call.kwargs, JsonType::object);
    return body;
}

std::optional<std::string> unless_empty(const std::string& text) {
    if (text.empty()) return std::nullopt;
    return text;
}

/// Where a call goes, and what its task declares. `queue` is the full name of the call's, or empty.
wire::TaskRoute route_of_call(Producer::State& producer, const TaskCall& call, const std::string& queue,
                              const detail::Deadline& deadline) {
    const std::string name_space = producer.client->current_namespace();
    const detail::TaskRoutes::Key key{call.task, name_space, queue, call.group};
    if (auto recent = producer.task_routes.get(key)) return *std::move(recent);

    wire::op::RouteTask ask{call.task, name_space, unless_empty(queue)};
    if (call.group != "default") ask.group = call.group;

    wire::TaskRoute route;
    try {
        route = producer.client->call(ask, deadline);
    } catch (const RuntimeException& error) {
        if (error.field() != "operation") throw;
        // A server before 0.6.0 knows no declarations.
        route.queue = ask.queue.value_or(detail::full_name(default_task_queue, name_space));
    }
    producer.task_routes.put(key, route);
    return route;
}

/// What the call leaves out is taken from its route.
Message message_of_call(const TaskCall& call, JsonValue body, const wire::TaskRoute& route) {
    if (const Duration ttl = call.ttl.value_or(Duration{route.ttl_ms}); ttl.count() > 0) {
        body.members.push_back({JsonType::number, std::to_string(ttl.count()) + "e-3", {}, "ttl"});
    }
    // A worker moves a job from the default queue to its task's own, unless the job says that it was meant to be there.
    if (!call.queue.empty() && route.queue.ends_with(std::string{"://"} + default_task_queue)) {
        body.members.push_back({JsonType::string, "chosen", {}, "routing"});
    }

    Header header{.priority = call.priority};
    if (!header.priority && route.priority != 0) header.priority = static_cast<int>(route.priority);
    const Duration delay = call.delay.count() == 0 ? Duration{route.delay_ms} : call.delay;
    if (delay.count() > 0) header.delay_time = delay;
    return {route.queue, body.dump(), std::move(header), {{task_property, call.task}}};
}

/// Whether a message has only the fields of a call, and only texts as its properties. An interceptor may change that.
bool is_plain_call(const Message& message) {
    for (const auto& [name, value] : message.properties()) {
        if (!std::holds_alternative<std::string>(value)) return false;
    }

    const auto body = JsonValue::parse(message.text());
    if (!body || body->type != JsonType::object) return false;
    return std::all_of(body->members.begin(), body->members.end(), [](const JsonValue& field) {
        return field.name == "args" || field.name == "kwargs" || field.name == "ttl" || field.name == "routing";
    });
}

/// Whether the server has to store a call's job, given the message that the interceptors have made of it.
bool needs_server(Producer::State& producer, const TaskCall& call, const wire::TaskRoute& route,
                  const Message& message) {
    const bool has_conditions = !call.unique.empty() || !call.job_id.empty();
    if (!route.merges_jobs && !has_conditions) return false;
    if (is_plain_call(message)) return true;

    const std::string problem = "the server cannot read what an interceptor has made of a call of " + call.task;
    if (has_conditions) {
        detail::fail(Code::bad_parameter, problem,
                     "Leave out unique and job_id, or have the interceptor skip this message.", "call");
    }

    // Such a call was sent like any other before 0.6.0, and its worker knows how to read it.
    if (!producer.warned_of_encoding.exchange(true)) {
        producer.client->log(LogLevel::warning, problem + ", so its job is neither unique nor debounced.");
    }
    return false;
}

/// Has the server store the job of a message. `job` has the fields that a message does not.
wire::EnqueuedTask enqueue_at_server(detail::Client& client, wire::NewTaskJob job, const Message& message,
                                     const detail::Deadline& deadline) {
    job.call.bytes = message.data();
    job.token = detail::random_hex(24);
    job.delay_ms = message.header().delay_time.value_or(Duration{0}).count();
    job.priority = message.header().priority;
    for (const auto& [name, value] : message.properties()) {
        const auto* text = std::get_if<std::string>(&value);
        if (text != nullptr && name != task_property) job.properties[name] = *text;
    }

    try {
        return client.call(wire::op::EnqueueTask{std::move(job)}, deadline);
    } catch (const RuntimeException& error) {
        if (error.field() != "operation") throw;
        throw UnsupportException(Code::bad_request, "unique and job_id need a server from 0.6.0 on",
                                 "Upgrade the server.", "operation");
    }
}

JobState job_state_named(std::string_view name) {
    static constexpr std::array names{"unknown", "waiting", "running", "retrying", "done", "failed", "cancelled"};
    const auto found = std::find(names.begin(), names.end(), name);
    return found == names.end() ? JobState::unknown : static_cast<JobState>(found - names.begin());
}

/// A job's result or progress without tags.
std::string plain_json(std::string_view tagged, const std::string& field, const std::string& id) {
    auto value = JsonValue::parse(tagged);
    if (!value) {
        throw MessageFormatException(Code::bad_request, "the " + field + " of the job " + id + " cannot be decoded",
                                     "Have the task give less deeply nested values.", field);
    }
    remove_tags(*value);
    return value->dump();
}

void pause_within(const detail::Deadline& deadline, Duration pause) {
    std::mutex mutex;
    std::unique_lock lock(mutex);
    const auto until = std::min(deadline.at, detail::Clock::now() + pause);
    std::condition_variable_any{}.wait_until(lock, deadline.stop, until, [] { return false; });
    if (deadline.stop.stop_requested()) throw Cancelled{};
}

}  // namespace

struct JobHandle::State {
    /// Waits until the job has ended or is unknown.
    [[nodiscard]] wire::JobStatus await(const detail::Deadline& deadline) const {
        constexpr double seconds_of_a_call = 30;
        std::string obstacle;
        for (Duration pause{20};; pause = std::min(2 * pause, Duration{500})) {
            try {
                auto status = client->call(wire::op::FindJob{id, queue, group, seconds_of_a_call}, deadline);
                const JobState now = job_state_named(status.state);
                if (now != JobState::waiting && now != JobState::running && now != JobState::retrying) return status;
                obstacle.clear();
            } catch (const RuntimeException& error) {
                // 1404: the group's first worker may yet start.
                const bool may_pass = error.retryable() || error.code() == Code::destination_not_found;
                if (!may_pass || error.kind() == Kind::closed) throw;
                if (error.code() != Code::request_timeout) obstacle = " (last error: " + error.reason() + ")";
            }
            pause_within(deadline, pause);
            if (detail::Clock::now() < deadline.at) continue;
            detail::fail(Code::request_timeout, "the job " + id + " has not ended in time" + obstacle,
                         "Wait again, and check that a worker of the group " + group + " reads " + queue + ".");
        }
    }

    std::shared_ptr<detail::Client> client;
    std::string id, queue, group;
};

JobHandle Producer::enqueue(const TaskCall& call, const Wait& wait) {
    State& self = detail::state_of(state_);
    JsonValue body = checked_body(call);
    const auto deadline = self.deadline(wait);
    self.running();

    const std::string name_space = self.client->current_namespace();
    const std::string queue = call.queue.empty() ? "" : detail::full_name(call.queue, name_space);
    const auto route = route_of_call(self, call, queue, deadline);
    const Message message = message_of_call(call, std::move(body), route);
    const std::string group = route.group.value_or(call.group);

    const auto store = [&](detail::Outbox& outbox, std::span<const Message> one) -> wire::EnqueuedTask {
        self.check(one, !self.options.name.empty());
        if (!needs_server(self, call, route, one.front())) {
            const auto sent = outbox.send(one.front(), deadline);
            return {sent.message_id(), sent.destination()};
        }

        wire::NewTaskJob job{.task = call.task, .namespace_ = name_space, .queue = unless_empty(queue), .group = group};
        if (one.front().destination() != route.queue) job.queue = one.front().destination();
        job.unique = unless_empty(call.unique);
        job.job_id = unless_empty(call.job_id);
        return enqueue_at_server(*self.client, std::move(job), one.front(), deadline);
    };
    const auto stored = self.intercepted({&message, 1}, store);

    using Job = JobHandle::State;
    return JobHandle{std::make_shared<Job>(Job{self.client, stored.job_id, stored.queue, group})};
}

JobHandle::JobHandle(AccessPoint& access_point, std::string id, std::string_view queue, std::string group) {
    if (id.empty() || !detail::is_printable(id)) {
        detail::fail(Code::bad_parameter, "the job's id is empty or not printable", "Give the id() of a job.", "id");
    }
    detail::check_name(group, "group");
    const auto client = detail::Client::of(access_point);
    if (queue.empty()) queue = default_task_queue;
    state_ = std::make_shared<State>(
        State{client, std::move(id), detail::full_name(queue, client->current_namespace()), std::move(group)});
}

const std::string& JobHandle::id() const { return detail::state_of(state_).id; }

std::string JobHandle::result(const Wait& wait) const {
    const State& job = detail::state_of(state_);
    const auto ended = job.await(job.client->deadline(wait));
    switch (job_state_named(ended.state)) {
        case JobState::done:
            return plain_json(ended.result, "result", job.id);
        case JobState::failed:
            throw JobFailedException(Code::server_error,
                                     "the job " + job.id + " has failed: " + ended.error.value_or(""));
        case JobState::cancelled:
            throw JobCancelledException(Code::server_error, "the job " + job.id + " was cancelled");
        default:
            detail::fail(Code::destination_not_found,
                         "the group " + job.group + " of " + job.queue + " has no job " + job.id,
                         "Check the id, and for how long the task keeps its results.");
    }
}

JobStatus JobHandle::status(const Wait& wait) const {
    const State& job = detail::state_of(state_);
    const auto found = job.client->call(wire::op::FindJob{job.id, job.queue, job.group}, job.client->deadline(wait));
    return {job_state_named(found.state), found.attempt, plain_json(found.progress, "progress", job.id),
            found.error.value_or("")};
}

bool JobHandle::cancel(const Wait& wait) const {
    const State& job = detail::state_of(state_);
    return job.client->call(wire::op::CancelJob{job.id, job.queue, job.group}, job.client->deadline(wait));
}

}  // namespace oms
