// One logical connection: it reconnects, and repeats unanswered requests in their first order.
#pragma once

#include <deque>
#include <limits>
#include <set>

#include "finder.hpp"

namespace oms::detail {

/// A request and its progress.
struct Request {
    /// Its fate after a disconnect.
    enum class Repeat : std::uint8_t { always, if_unwritten, never };
    enum class Stage : std::uint8_t { fresh, queued, written, withdrawn, finished };

    explicit Request(wire::FrameKind frame_kind) : kind(frame_kind) {}
    virtual ~Request() = default;

    /// The body of an attempt. An exception fails the request.
    virtual std::vector<wire::Blob> body(std::int64_t server_ms) = 0;
    /// Takes an answer other than ERROR. Throws if that breaks the protocol.
    virtual void read(const Frame& answer, std::int64_t server_ms) = 0;
    /// Whether the refusal of a repeat shows that an earlier attempt succeeded.
    [[nodiscard]] virtual bool was_done(const wire::Refusal& /*refusal*/) const { return false; }
    /// Called once; again only for a SETTLE that is repeated although it was confirmed.
    virtual void finish(const std::exception_ptr& error) = 0;

    wire::FrameKind kind;
    Repeat repeat = Repeat::always;
    Clock::time_point deadline = no_deadline;
    /// Reverts a success that comes after the caller gave up.
    std::function<void()> undo;
    /// The subscription of a SETTLE.
    const void* settles = nullptr;
    /// The subscription of a FETCH. It has one at a time that is not withdrawn.
    const void* fetches = nullptr;

    // The link's notes.
    Stage stage = Stage::fresh;
    std::uint64_t order = 0;
    std::uint32_t number = 0;
    int attempts = 0;
    bool restores = false, confirmed = false;
    Clock::time_point ended;
    Loop::Timer timer;
};
using RequestPtr = std::shared_ptr<Request>;

/// For the loop's thread alone. link.cpp has the life of connections, exchange.cpp that of requests.
class Link final : public Stream::Receiver {
public:
    struct Observer {
        /// The moment to call `restore`.
        virtual void on_connected(const wire::Welcome& welcome) = 0;
        /// Gets the error for requests that are not written, or null once they are written again.
        virtual void on_outage(std::exception_ptr error) = 0;
        virtual void on_rpc(wire::ReplyFrame frame) = 0;

    protected:
        ~Observer() = default;
    };

    Link(Loop& loop, const Settings& settings, Observer& observer);

    /// Connects for the first time. It waits for an election, but not for hosts that are down.
    void open(std::function<void(std::exception_ptr)> done);
    /// Lets what is under way finish until `deadline`, fails the rest, and stops the loop.
    void close(Clock::time_point deadline);

    void submit(const RequestPtr& request);
    /// Submits a request whose answer all others wait for.
    void restore(const RequestPtr& request);
    /// Finishes a request that has not finished yet, and takes it back as far as that is possible.
    void withdraw(const RequestPtr& request, const std::exception_ptr& error);
    /// Notes that a subscription's SETTLEs before a place in the order are on disk, or of no more use.
    void forget_settled(const void* subscription, std::uint64_t before = std::numeric_limits<std::uint64_t>::max());

    void on_frame(const Frame& frame) override;
    void on_written() override;
    void on_end(const std::string& reason) override;

private:
    struct Connection {
        std::unique_ptr<Stream> stream;
        Address address;
        wire::Welcome welcome;
        Clock::time_point welcomed = Clock::now(), wrote = welcomed;
        /// The time of a GOAWAY.
        std::optional<Clock::time_point> leaving;
        bool overdue = false, pinging = false, ponging = false;
        /// Frames without a body, which go before all requests.
        Output signals;
        std::deque<RequestPtr> restorers;
        std::size_t restoring = 0;
        std::map<std::uint32_t, RequestPtr> pending;
        /// The subscriptions whose withdrawn FETCH may still bring messages. Until those are released, another FETCH
        /// would get later ones, so it stays queued.
        std::set<const void*> cancelling;
        std::uint32_t last_number = 0;
        /// The STARTEDs of the current write.
        std::vector<RequestPtr> notices;
    };

    // link.cpp
    void connect();
    void not_connected(Trouble trouble);
    void pause_and_connect();
    void attach(Greeted greeted);
    void watch();
    void drop(Trouble trouble);
    void set_trouble(std::optional<Trouble> trouble);
    void leave_if_drained();
    void end();
    [[nodiscard]] bool is_up() const { return connection_ && connection_->restoring == 0 && !connection_->leaving; }
    [[nodiscard]] std::int64_t server_ms() const;
    /// The error for a receive, if the key is refused or the outage is long.
    [[nodiscard]] std::exception_ptr receive_error() const;

    // exchange.cpp
    void admit(const RequestPtr& request);
    void expire(const RequestPtr& request);
    void signal(wire::FrameKind kind, std::uint32_t number);
    void write_soon();
    void write();
    void append(const RequestPtr& request, Output& output);
    void answer(const Frame& frame);
    void finish(const RequestPtr& request, const std::exception_ptr& error);
    /// Lets the FETCH go that has waited for a withdrawn request, behind all that is queued.
    void resume_fetching(const Request& withdrawn);
    void requeue(Connection& lost);
    void fail_queued(const std::exception_ptr& error, bool only_fetches);
    void forget_synced(Clock::time_point heard);
    [[nodiscard]] std::exception_ptr unanswered(bool written) const;

    Loop& loop_;
    const Settings& settings_;
    Observer& observer_;
    Finder finder_;
    std::unique_ptr<Connection> connection_;
    std::uint64_t generation_ = 0, last_order_ = 0;
    /// The requests that this connection has not had, by their order.
    std::map<std::uint64_t, RequestPtr> queue_;
    /// Confirmed SETTLEs that may not be on disk. If the server died, it might lose them, and a flush on the next
    /// connection would succeed all the same. So they are repeated there.
    std::deque<RequestPtr> unsynced_;
    std::optional<Trouble> trouble_;
    std::string last_key_;
    Clock::time_point down_since_;
    Duration pause_;
    /// For the next look at the connection, or the next attempt to get one.
    Loop::Timer timer_;
    std::function<void(std::exception_ptr)> opened_;
    bool write_is_due_ = false, closing_ = false;
};

/// The error of all that comes after an access point's end.
std::exception_ptr closed_error();

}  // namespace oms::detail
