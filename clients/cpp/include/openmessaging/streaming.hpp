// Reading partitions in both directions, without a group.
#pragma once

#include "openmessaging/access_point.hpp"

namespace oms {

/// A place between two messages of a stream, for one thread at a time. Positions have the form `offset:N`.
class StreamingIterator {
public:
    StreamingIterator(StreamingIterator&&) noexcept;
    StreamingIterator& operator=(StreamingIterator&&) noexcept;
    ~StreamingIterator();

    /// At the end it asks the server each time, so it turns true when more messages arrive.
    [[nodiscard]] bool has_next();
    [[nodiscard]] bool has_previous();
    /// Throws 1414 at the end.
    Message next();
    /// Throws 1414 at the beginning. After `next`, it gives the same message.
    Message previous();
    /// The position of the message that `next` would give, or that of the end.
    [[nodiscard]] std::string next_position();
    /// The position of the message that `previous` would give, or that of the beginning.
    [[nodiscard]] std::string previous_position();

    struct State;
    explicit StreamingIterator(std::unique_ptr<State> state);

private:
    std::unique_ptr<State> state_;
};

/// A reader of streams, safe for any number of threads. A stream is a partition, named `QUEUE#PARTITION`.
class StreamingConsumer {
public:
    explicit StreamingConsumer(AccessPoint& access_point);

    [[nodiscard]] std::vector<std::string> list_streams(std::string_view queue) const;
    /// An iterator at `earliest`, `latest`, `offset:N` or `ts:MS`, or at the end that is nearest to it.
    [[nodiscard]] StreamingIterator seek(std::string_view stream, std::string_view position) const;
    [[nodiscard]] StreamingIterator seek_to_beginning(std::string_view stream) const {
        return seek(stream, "earliest");
    }
    [[nodiscard]] StreamingIterator seek_to_end(std::string_view stream) const { return seek(stream, "latest"); }

private:
    std::shared_ptr<detail::Client> client_;
};

}  // namespace oms
