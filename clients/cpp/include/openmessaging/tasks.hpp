// Calls of the tasks of a Python app.
#pragma once

#include "openmessaging/access_point.hpp"

namespace oms {

/// What `Producer::enqueue` sends. A field that is left out is as the task declares it, once a worker has run. The
/// task's retries, time limit, uniqueness and debounce apply too.
struct TaskCall {
    /// The task's name, such as `shop.welcome`.
    std::string task{};
    /// The arguments by position, as a JSON array. The worker converts them to the annotated types of the parameters.
    std::string args = "[]";
    /// The arguments by name, as a JSON object.
    std::string kwargs = "{}";
    /// One of the app's queues of tasks. The default is the task's own, or `tasks` until a worker has run.
    std::string queue{};
    /// The app's group, which keeps the result. Once a worker has run, `default` stands for that of the task's app.
    std::string group = "default";
    /// The time before which the job does not begin; none if it is negative, whatever the task declares.
    Duration delay{0};
    /// The time, from the end of the delay, after which no attempt begins.
    std::optional<Duration> ttl{};
    /// 1 (lowest) to 10.
    std::optional<int> priority{};
    /// A key that only one unfinished job of the task can have. While one has it, `enqueue` returns that job.
    std::string unique{};
    /// An id of your own. If a known job has it, `enqueue` throws 1406.
    std::string job_id{};
};

/// A job that has failed for good. `reason()` has its error.
struct JobFailedException : RemoteException {
    using RemoteException::RemoteException;
};

/// A job that was cancelled.
struct JobCancelledException : RemoteException {
    using RemoteException::RemoteException;
};

/// `unknown`: the id is wrong, or the job is no longer kept.
enum class JobState { unknown, waiting, running, retrying, done, failed, cancelled };

/// What `JobHandle::status` returns.
struct JobStatus {
    JobState state = JobState::unknown;
    /// The number of the latest attempt; 0 before the first.
    std::int64_t attempt = 0;
    /// What the job last reported, as JSON.
    std::string progress = "null";
    /// The error of the latest attempt, if that has failed.
    std::string error{};
};

/// An enqueued job, safe for any number of threads. It may outlive its producer. Destroying it does not affect the job.
class JobHandle {
public:
    /// Refers to a job by its id, without asking the server. For a listener that keeps results, that is the message's
    /// id. With the queue `tasks`, the job is also found in its task's own.
    JobHandle(AccessPoint& access_point, std::string id, std::string_view queue = "tasks",
              std::string group = "default");

    /// The id that `oms job` and the Python app take.
    [[nodiscard]] const std::string& id() const;
    /// Waits for the job's end, through retries and lost connections, and returns what the task has returned, as JSON.
    /// Throws JobFailedException, JobCancelledException, or TimeOutException, after which it can be called again.
    /// An unknown job is a DestinationException.
    std::string result(const Wait& wait = {}) const;  // NOLINT(modernize-use-nodiscard)
    /// The job's state now. Like `cancel`, it throws 1404 if no such group keeps results yet.
    [[nodiscard]] JobStatus status(const Wait& wait = {}) const;
    /// Cancels a job that waits or runs; false if it is done, failed or unknown.
    bool cancel(const Wait& wait = {}) const;  // NOLINT(modernize-use-nodiscard)

private:
    friend class Producer;
    struct State;
    explicit JobHandle(std::shared_ptr<State> state) : state_(std::move(state)) {}

    std::shared_ptr<State> state_;
};

}  // namespace oms
