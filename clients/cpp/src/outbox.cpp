#include "outbox.hpp"

#include <algorithm>
#include <utility>

#include "failures.hpp"
#include "names.hpp"

namespace oms::detail {
namespace {

/// What the bookkeeping of a send and of each of its messages counts in the buffer.
constexpr std::size_t send_overhead = 384, message_overhead = 32;
/// With this many batches unanswered, single messages wait for an answer, briefly, and so make larger batches.
constexpr int busy_flights = 4;
constexpr Duration busy_linger{2};
/// Messages share a batch only if their deadlines are this close, since the batch has the latest.
constexpr Duration deadline_spread{100};
constexpr Duration count_lifetime{1000}, sweep_interval{250};

/// The error of a send that is still unwritten at its deadline.
std::exception_ptr overdue_failure(const Client& client) {
    if (auto outage = client.outage()) return outage;
    return failure(Code::request_timeout, "nothing was sent: the server did not answer in time",
                   "Check that the server is up, and send again.");
}

[[noreturn]] void refuse_stopped_producer() {
    fail(Code::service_not_available, "the producer has stopped", "Start it before sending.", {}, Kind::closed);
}

std::exception_ptr placement_failure(const std::exception_ptr& error, std::size_t placements, std::size_t items) {
    if (error || placements == items) return error;
    return failure(Code::server_error,
                   "the server placed " + std::to_string(placements) + " of " + std::to_string(items) + " batches",
                   "Check its log; they may have been stored.");
}

}  // namespace

/// A send: a single message, or the place of a list in the line.
struct Outbox::Job {
    std::vector<Target> targets;
    std::size_t bytes = send_overhead;
    Clock::time_point called = Clock::now(), deadline;
    std::uint64_t number = 0;
    bool list = false, resolved = false, taken = false, ended = false;
    std::exception_ptr error;
    // Of a single message.
    Message message;
    Producer::Callback callback;
    SendResult result;
};

Outbox::Outbox(std::shared_ptr<Client> client, const ProducerOptions& options, std::optional<wire::ProducerEpoch> named)
    : client_(std::move(client)),
      linger_(options.linger),
      batch_bytes_(options.batch_bytes),
      buffer_bytes_(options.buffer_bytes),
      sealer_(client_->born_host(), options.compression, std::move(named)) {}

std::shared_ptr<Outbox::Job> Outbox::single(const Message& message, Clock::time_point deadline) const {
    auto job = std::make_shared<Job>();
    job->targets.push_back(
        {full_name(message.destination(), client_->current_namespace()), is_partitioned(message.header())});
    job->bytes += size_of(message) + message_overhead;
    job->deadline = deadline;
    job->message = message;
    return job;
}

SendResult Outbox::send(const Message& message, const Deadline& deadline) {
    const auto job = single(message, deadline.at);
    Lock lock{mutex_};
    wait_for_room(lock, *job, deadline);
    accept(job);
    changed_.wait_until(lock, deadline.stop, deadline.at, [&] { return job->ended; });
    wait_for_answer(lock, job, deadline);
    return job->result;
}

void Outbox::send_async(const Message& message, Producer::Callback callback, Duration max_block) {
    const auto job = single(message, client_->deadline().at);
    job->callback = std::move(callback);
    Lock lock{mutex_};
    if (closed_) refuse_stopped_producer();
    if (!outside_.empty() || !has_room(*job)) {
        if (max_block == Duration::zero() || client_->in_own_thread()) {
            fail(Code::storage_service_busy,
                 "the producer's buffer of " + std::to_string(buffer_bytes_) + " bytes is full",
                 "Set max_block so that send_async waits for room, flush more often, or raise buffer_bytes.");
        }
        wait_for_room(lock, *job, client_->deadline({max_block}));
        job->called = Clock::now();
        job->deadline = client_->deadline().at;
    }
    accept(job);
}

std::vector<SendResult> Outbox::send_list(std::span<const Message> messages, const Once* once,
                                          std::vector<Settlement> settlements, const Deadline& deadline) {
    const auto job = std::make_shared<Job>();
    job->list = true;
    job->deadline = deadline.at;

    struct Entry {
        std::size_t queue, bytes;
    };
    std::vector<Entry> entries;
    entries.reserve(messages.size());
    const std::string current_namespace = client_->current_namespace();
    std::map<std::string, std::size_t> queues;
    const std::string* last = nullptr;
    std::size_t queue = 0;
    for (const Message& message : messages) {
        if (const std::string& destination = message.destination(); last == nullptr || destination != *last) {
            last = &destination;
            const auto [found, added] = queues.try_emplace(full_name(destination, current_namespace), queues.size());
            if (added) job->targets.push_back({found->first});
            queue = found->second;
        }
        if (is_partitioned(message.header())) job->targets[queue].partitioned = true;
        job->bytes += entries.emplace_back(Entry{queue, size_of(message)}).bytes + message_overhead;
    }

    Lock lock{mutex_};
    wait_for_room(lock, *job, deadline);
    accept(job);
    const bool turn = changed_.wait_until(lock, deadline.stop, deadline.at, [&] {
        return job->taken || (!writing_ && unwritten_.front() == job && resolve(*job));
    });
    std::vector<Draft> drafts;
    std::vector<std::shared_ptr<SendResult::Batch>> batches;
    if (turn && !job->taken && !job->error) {
        unwritten_.pop_front();
        unwritten_bytes_ -= job->bytes;
        job->taken = writing_ = true;
        lock.unlock();
        try {
            Batcher batcher{batch_bytes_};
            for (std::size_t i = 0; i < messages.size(); ++i) {
                batcher.add(messages[i], entries[i].bytes, entries[i].queue, job->targets[entries[i].queue], i);
            }
            drafts = batcher.take();
            std::vector<wire::SendItem> items;
            for (const Draft& draft : drafts) {
                Sealed sealed = sealer_.seal(draft, once);
                items.push_back(std::move(sealed.item));
                batches.push_back(std::move(sealed.result));
            }
            client_->send(std::move(items), std::move(settlements), false, deadline.at,
                          [self = shared_from_this(), job, batches, unique = once != nullptr](
                              const std::exception_ptr& error, std::vector<wire::Placement> placements) {
                              job->error = placement_failure(error, placements.size(), batches.size());
                              for (std::size_t i = 0; !job->error && i < batches.size(); ++i) {
                                  batches[i]->place(std::move(placements[i]), unique);
                              }
                              self->finish({job});
                          });
        } catch (...) {
            job->error = std::current_exception();
            finish({job});
        }
        lock.lock();
        writing_ = false;
        schedule();
    }
    wait_for_answer(lock, job, deadline);
    lock.unlock();

    std::vector<SendResult> results(messages.size());
    for (std::size_t i = 0; i < drafts.size(); ++i) {
        std::uint32_t index = 0;
        for (const std::size_t place : drafts[i].places) results[place] = {batches[i], index++};
    }
    return results;
}

// A send that is larger than the buffer gets it to itself.
bool Outbox::has_room(const Job& job) const { return held_bytes_ == 0 || held_bytes_ + job.bytes <= buffer_bytes_; }

void Outbox::wait_for_room(Lock& lock, const Job& job, const Deadline& deadline) {
    bool room = outside_.empty() && has_room(job);
    if (!room) {
        const auto place = outside_.insert(outside_.end(), &job);
        hurry_before_ = next_;
        schedule();
        room = changed_.wait_until(lock, deadline.stop, deadline.at,
                                   [&] { return closed_ || (outside_.front() == &job && has_room(job)); });
        outside_.erase(place);
        changed_.notify_all();
    }
    if (deadline.stop.stop_requested()) throw Cancelled{};
    if (closed_) refuse_stopped_producer();
    if (!room) {
        fail(Code::request_timeout,
             "nothing was sent: the producer's buffer of " + std::to_string(buffer_bytes_) + " bytes stayed full",
             "Check that the server is up, send more slowly, or raise buffer_bytes.");
    }
}

void Outbox::accept(const std::shared_ptr<Job>& job) {
    unwritten_.push_back(job);
    ended_.push_back(false);
    job->number = next_++;
    held_bytes_ += job->bytes;
    unwritten_bytes_ += job->bytes;
    if (job->list || job->deadline < job->called + 2 * linger_) hurry_before_ = next_;
    resolve(*job);  // Asks now, so that the counts of several queues are fetched at once.
    schedule();
}

// Gives a job the numbers of partitions that it needs, or the error of asking for one. False: it has to wait.
bool Outbox::resolve(Job& job) {
    if (job.resolved) return true;
    bool complete = true;
    for (Target& target : job.targets) {
        if (!target.partitioned || target.partitions != 0) continue;
        Count& count = counts_[target.name];
        const auto age = count.partitions == 0 ? Clock::duration::max() : job.called - count.at;
        // A count in use is renewed early, so that a steady sender never waits for it.
        if (age > count_lifetime / 2 && !count.asking && job.number >= count.failed_before) ask(target.name, count);
        if (age <= count_lifetime) {
            target.partitions = count.partitions;
        } else if (job.number < count.failed_before) {
            job.error = count.error;
        } else {
            complete = false;
        }
    }
    job.resolved = complete || job.error;
    return job.resolved;
}

void Outbox::ask(const std::string& queue, Count& count) {
    using Operation = wire::op::PartitionCount;
    try {
        const auto until = client_->deadline().at;
        client_->call_async(Operation::declared, Operation{queue}.arguments(), until,
                            [self = shared_from_this(), queue, until, before = next_](const std::exception_ptr& error,
                                                                                      const wire::Blob& value) {
                                Count answer{.at = Clock::now(), .error = error};
                                try {
                                    if (!error) answer.partitions = checked_partitions(Operation::read(value));
                                } catch (...) {
                                    answer.error = std::current_exception();
                                }
                                // After a timeout, the jobs that have time left ask again.
                                if (answer.error && answer.at < until) answer.failed_before = before;
                                self->counted(queue, std::move(answer));
                            });
        count.asking = true;
    } catch (...) {
        count.error = std::current_exception();
        count.failed_before = next_;
    }
}

void Outbox::counted(const std::string& queue, Count answer) {
    const Lock lock{mutex_};
    if (counts_.size() > prune_at_) {
        std::erase_if(counts_, [&](const auto& each) {
            return !each.second.asking && answer.at - each.second.at > 10 * count_lifetime;
        });
        prune_at_ = 2 * counts_.size() + 64;
    }
    counts_[queue] = std::move(answer);
    schedule();
}

// Sees to it that the front of the line moves: wakes the caller of a list, or sets the timer of `pump`.
void Outbox::schedule() noexcept {
    if (writing_ || unwritten_.empty()) return;
    try {
        Job& front = *unwritten_.front();
        auto due = front.called;
        if (!resolve(front)) {
            due = Clock::now() + sweep_interval;
        } else if (front.list) {
            changed_.notify_all();
            return;
        } else if (front.number >= hurry_before_ && unwritten_bytes_ < std::min(batch_bytes_, buffer_bytes_ / 2)) {
            due += flights_ < busy_flights ? linger_ : std::max(linger_, busy_linger);
        }
        if (due >= timer_) return;
        client_->after(std::max(due - Clock::now(), Clock::duration::zero()),
                       [self = shared_from_this(), due] { self->pump(due); });
        timer_ = due;
    } catch (...) {
        // The access point has closed, and `shut_down` fails the jobs.
        closed_ = true;
    }
}

// Writes the single messages at the front of the line, and fails those whose time is over.
void Outbox::pump(Clock::time_point timer) {
    Jobs ready, failed;
    Lock lock{mutex_};
    if (timer != timer_) return;
    timer_ = no_deadline;
    if (writing_) return;
    const auto now = Clock::now();
    const auto take = [&](const std::shared_ptr<Job>& job) {
        if (!job->error && job->deadline <= now) job->error = overdue_failure(*client_);
        job->taken = true;
        unwritten_bytes_ -= job->bytes;
        (job->error ? failed : ready).push_back(job);
    };
    while (!unwritten_.empty() && !unwritten_.front()->list && resolve(*unwritten_.front())) {
        take(unwritten_.front());
        unwritten_.pop_front();
    }
    if (!unwritten_.empty() && now - swept_ >= sweep_interval) {
        swept_ = now;
        for (const auto& job : unwritten_) {
            if (!job->list && job->deadline <= now) take(job);
        }
        std::erase_if(unwritten_, [](const auto& job) { return job->taken; });
    }
    writing_ = true;
    lock.unlock();
    write_singles(std::move(ready), failed);
    lock.lock();
    writing_ = false;
    schedule();
    lock.unlock();
    if (!failed.empty()) finish(failed);
}

void Outbox::write_singles(Jobs jobs, Jobs& failed) {
    // All messages of a queue go by one count, or those with and without keys would part in a single partition.
    std::map<std::string_view, std::pair<std::size_t, const Target*>> queues;
    for (const auto& job : jobs) {
        const Target& target = job->targets.front();
        auto& [number, shared] = queues.try_emplace(target.name, queues.size(), &target).first->second;
        if (target.partitions != 0) shared = &target;
    }
    // Whatever the server's limits, a frame has room for its largest body.
    Batcher batcher{std::min(batch_bytes_, client_->max_body_bytes())};
    for (std::size_t i = 0; i < jobs.size();) {
        auto earliest = jobs[i]->deadline, latest = earliest;
        for (; i < jobs.size(); ++i) {
            Job& job = *jobs[i];
            earliest = std::min(earliest, job.deadline);
            latest = std::max(latest, job.deadline);
            if (latest - earliest > deadline_spread) break;
            const auto [number, target] = queues.at(job.targets.front().name);
            try {
                batcher.add(job.message, job.bytes - send_overhead - message_overhead, number, *target, i);
            } catch (...) {
                job.error = std::current_exception();
                failed.push_back(jobs[i]);
            }
        }
        for (const Draft& draft : batcher.take()) write_batch(draft, jobs, failed);
    }
}

void Outbox::write_batch(const Draft& draft, const Jobs& jobs, Jobs& failed) {
    const auto riders = std::make_shared<Jobs>();
    auto deadline = Clock::time_point::min();
    for (const std::size_t place : draft.places) {
        deadline = std::max(deadline, riders->emplace_back(jobs[place])->deadline);
    }
    try {
        Sealed sealed = sealer_.seal(draft);
        for (const auto& job : *riders) job->message = {};
        std::vector<wire::SendItem> items;
        items.push_back(std::move(sealed.item));
        client_->send(std::move(items), {}, false, deadline,
                      [self = shared_from_this(), riders, batch = std::move(sealed.result)](
                          const std::exception_ptr& refusal, std::vector<wire::Placement> placements) {
                          const auto error = placement_failure(refusal, placements.size(), 1);
                          if (!error) batch->place(std::move(placements.front()), false);
                          std::uint32_t index = 0;
                          for (const auto& job : *riders) {
                              job->error = error;
                              if (!error) job->result = {batch, index++};
                          }
                          --self->flights_;
                          self->finish(*riders);
                      });
        ++flights_;
    } catch (...) {
        for (const auto& job : *riders) failed.emplace_back(job)->error = std::current_exception();
    }
}

// Room is made before the callbacks, which may send again, and `flush` returns only after them.
void Outbox::finish(const Jobs& jobs) {
    Lock lock{mutex_};
    for (const auto& job : jobs) held_bytes_ -= job->bytes;
    if (std::any_of(jobs.begin(), jobs.end(), [](const auto& job) { return bool{job->callback}; })) {
        lock.unlock();
        for (const auto& job : jobs) {
            if (job->callback) std::exchange(job->callback, nullptr)(job->error, job->result);
        }
        lock.lock();
    }
    for (const auto& job : jobs) retire(*job);
    schedule();
    lock.unlock();
    changed_.notify_all();
}

void Outbox::retire(Job& job) {
    job.ended = ended_[job.number - oldest_] = true;
    for (; !ended_.empty() && ended_.front(); ++oldest_) ended_.pop_front();
}

// Ends a caller's wait. A job that is still in the line has failed there; the client ends the others by their deadline.
void Outbox::wait_for_answer(Lock& lock, const std::shared_ptr<Job>& job, const Deadline& deadline) {
    if (!job->taken) {
        withdraw(job);
        if (deadline.stop.stop_requested()) throw Cancelled{};
        if (!job->error) job->error = overdue_failure(*client_);
    } else if (!changed_.wait(lock, deadline.stop, [&] { return job->ended; })) {
        throw Cancelled{};
    }
    if (job->error) std::rethrow_exception(job->error);
}

void Outbox::withdraw(const std::shared_ptr<Job>& job) {
    std::erase(unwritten_, job);
    unwritten_bytes_ -= job->bytes;
    held_bytes_ -= job->bytes;
    retire(*job);
    schedule();
    changed_.notify_all();
}

bool Outbox::flush(const Deadline& deadline) {
    Lock lock{mutex_};
    const std::uint64_t end = hurry_before_ = next_;
    schedule();
    return changed_.wait_until(lock, deadline.stop, deadline.at, [&] { return oldest_ >= end; });
}

void Outbox::close() noexcept {
    const Lock lock{mutex_};
    closed_ = true;
    hurry_before_ = next_;
    schedule();
    changed_.notify_all();
}

void Outbox::shut_down(Clock::time_point deadline) noexcept {
    close();
    // A callback that this calls may stop the producer again, and must not wait for itself.
    try {
        if (abandoned_ || flush({deadline})) return;
        abandoned_ = true;
        const auto error = failure(Code::service_not_available, "nothing was sent: the producer stopped first",
                                   "Check that the server is up, and send again.", {}, Kind::closed);
        Lock lock{mutex_};
        const Jobs left(unwritten_.begin(), unwritten_.end());
        unwritten_.clear();
        unwritten_bytes_ = 0;
        for (const auto& job : left) {
            job->taken = true;
            job->error = error;
        }
        lock.unlock();
        finish(left);
    } catch (...) {
        client_->log(LogLevel::error, "a producer could not end its sends");
    }
}

}  // namespace oms::detail
